/**
 * Tells whether FOR UPDATE locks the rows of a view. The server either *merges* a view into the statement, or computes its
 * rows in advance. It silently leaves computed rows unlocked, and also those of a CTE or of a subquery in FROM.
 */
import { splitTableName } from '../../sql/validate-sql-input.ts'
import type { Quote } from '../methods/values.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { nullIfInaccessible, quotedTable } from './table-metadata-cache.ts'

const subqueryInFrom = /(?:\bfrom|join|lateral)[ (]*\(select |(?:^|\()with |json_table\(.*\(select /is
const sourceTable = /(?:\bfrom|join) \(*`((?:[^`]|``)+)`\.`((?:[^`]|``)+)`/gi

/** The result is not cached, because nothing shows that a view has been replaced. */
export async function locksRowsOf(view: string, query: QueryFunction, quote: Quote): Promise<boolean> {
  /** Returns the definitions of a view and of the views that it reads. A table has none. */
  async function definitionsOf(schema: string | null, name: string): Promise<string[]> {
    const [row] = await query(`select view_definition as definition from information_schema.views
      where table_schema = ${schema === null ? 'database()' : quote(schema)} and table_name = ${quote(name)}`)
    const definitions = row === undefined ? [] : [String(row['definition'])]
    for (const [, inSchema = '', source = ''] of definitions[0]?.matchAll(sourceTable) ?? [])
      definitions.push(...(await definitionsOf(inSchema.replaceAll('``', '`'), source.replaceAll('``', '`'))))
    return definitions
  }

  const plan = await query(`explain format = traditional select * from ${quotedTable(view)} for update`).catch(nullIfInaccessible)
  const definitions = await definitionsOf(...splitTableName(view))
  if (plan !== null)
    return !plan.some((step) => /DERIVED/.test(String(step['select_type']))) && !definitions.some((text) => subqueryInFrom.test(text))
  // An account that may not read the view's tables gets no plan. The server can delete only through a view that it merges, but
  // with a subquery, MySQL merges the view only into writes.
  const deletion = await query(`prepare headrace_view from ${quote(`delete from ${quotedTable(view)}`)}`).catch(nullIfInaccessible)
  return deletion !== null && !definitions.some((text) => text.includes('(select '))
}
