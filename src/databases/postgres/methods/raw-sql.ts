/** Converts an app's `sql` templates into PostgreSQL statements, and refuses the statements that an app may not run. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { versionCheck } from '../../../connections/postgres/errors.ts'
import { isCatalogQuery } from '../../sql/table-schema.ts'
import { distinctNames } from '../../../std/text/distinct-names.ts'
import { firstWordIndex } from '../../../std/text/sql-text.ts'
import type { Row, SqlValue } from '../../contract.ts'
import type { PostgresOrmResult } from '../../orm-contract.ts'
import type { SqlCall } from '../../sql/method-call.ts'
import { isList, partsForArrays } from '../../sql/list-parameters.ts'
import { ormOptionsFor } from '../../sql/orm-statements.ts'
import { refuseSystemTables, statementRefusedError } from '../../sql/validate-sql-input.ts'
import { isLockStatement } from '../scopes/setting-statements.ts'
import { parserOf } from '../../../std/text/postgres-text.ts'
import { arrayOf, toParameter } from './values.ts'

const refusedWord =
  /^(begin|start|commit|end|rollback|abort|savepoint|release|prepare|deallocate|set|reset|discard|create|alter|drop|truncate|vacuum|analyze|reindex|cluster|refresh|listen|unlisten|notify|copy|grant|revoke|comment|reassign|security|declare|checkpoint|load|import)\b/i

/** Matches the forms of SET and RESET that are allowed. Their effect ends with the command or the query. */
const localSetting = /^(?:set\s+local\s+(?!transaction\b|session\s+characteristics\b)[\w"]|reset\s+role\b)/i

const setRefusedError = (database: string): HeadraceError =>
  new HeadraceError(
    'statement-refused',
    `SET is not allowed inside a command or a query of '${database}'. To change a setting until the handler returns, use SET LOCAL or set_config().`,
  )

type RawStatement = Pick<PipelineStatement, 'text' | 'values' | 'rows' | 'inOriginalZone'> & {
  read(result: Omit<Result, 'command'>): Row[]
}

/** Each batch sends this long text, which is Headrace's own and need not be searched. */
export const isVersionCheck = ({ parts }: SqlCall): boolean => isCatalogQuery(parts) && parts[0]?.startsWith(versionCheck) === true

export function rawStatement(call: SqlCall, database: string): RawStatement {
  const orm = call.orm === undefined ? undefined : ormOptionsFor('postgres', call.orm, database)
  return {
    text:
      orm?.savepoint === undefined && !isVersionCheck(call)
        ? statementText(partsForArrays(call, call.isCompiled), database)
        : call.parts.join(''),
    values: call.values.map((value, index) => {
      const where = `parameter ${index + 1}`
      return isList(value) ? arrayOf(value, where) : toParameter(value, where)
    }),
    rows: 'text',
    inOriginalZone: orm !== undefined && orm.savepoint === undefined && !isLockStatement(call.parts),
    read(result) {
      const textResult = result as unknown as PostgresOrmResult
      if (orm === undefined) return parseRows(textResult)
      orm.receive(textResult)
      return []
    },
  }
}

function parseRows({ fields, rows }: PostgresOrmResult): Row[] {
  if (rows.length === 0) return []
  const names = distinctNames(fields.map(({ name }) => name))
  const parsers = fields.map(({ dataTypeID }) => parserOf(dataTypeID))
  return rows.map((texts) => {
    const row: Record<string, SqlValue> = {}
    for (const [index, parse] of parsers.entries()) {
      const text = texts[index] ?? null
      row[names[index] as string] = text === null ? null : parse(text)
    }
    return row
  })
}

/** Joins the parts with the placeholders `$1`, `$2` and so on. Throws 'statement-refused' if the statement is not allowed. */
function statementText(parts: readonly string[], database: string): string {
  const text = parts.reduce((joined, part, index) => (index === 0 ? part : `${joined}$${index}${part}`), '')
  const statement = text.slice(firstWordIndex(text))
  const refused = refusedWord.exec(statement)?.[0]
  if (refused !== undefined && !localSetting.test(statement))
    throw /^set$/i.test(refused) ? setRefusedError(database) : statementRefusedError(refused, database)
  refuseSystemTables(text, database)
  return text
}
