/** Converts an app's `sql` templates into PostgreSQL statements, and refuses the statements that an app may not run. */
import { firstWordIndex } from '../../../std/text/sql-text.ts'
import { refuseSystemTables, statementRefusedError } from '../../sql/validate-sql-input.ts'

const refusedWord =
  /^(begin|start|commit|end|rollback|abort|savepoint|release|prepare|deallocate|set|reset|discard|create|alter|drop|truncate|vacuum|analyze|reindex|cluster|refresh|listen|unlisten|notify|copy|grant|revoke|comment|reassign|security|declare|checkpoint|load|import)\b/i

/** Joins the parts of a template with the placeholders `$1`, `$2` and so on. Throws 'statement-refused' if the statement is not allowed. */
export function statementText(parts: readonly string[], database: string): string {
  const text = parts.reduce((joined, part, index) => (index === 0 ? part : `${joined}$${index}${part}`), '')
  const refused = refusedWord.exec(text.slice(firstWordIndex(text)))
  if (refused !== null) throw statementRefusedError(refused[0], database)
  refuseSystemTables(text, database)
  return text
}
