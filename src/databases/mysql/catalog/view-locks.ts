/**
 * Tells whether FOR UPDATE locks the rows of a view. The server either *merges* a view into the statement, or computes its
 * rows in advance. In the second case it silently locks nothing.
 */
import type { Quote } from '../methods/values.ts'
import type { QueryFunction } from '../system-tables/location.ts'
import { nullIfInaccessible, quotedTable } from './table-metadata.ts'

/** The result is not cached, because nothing shows that a view has been replaced. */
export async function locksRowsOf(view: string, query: QueryFunction, quote: Quote): Promise<boolean> {
  const plan = await query(`explain format = traditional select * from ${quotedTable(view)} for update`).catch(nullIfInaccessible)
  if (plan === null) return isPlainView(view, query, quote)
  // A computed table has a name such as <derived2>.
  const readsTable = plan.some(({ id, table }) => Number(id) === 1 && /^[^<]/.test(String(table ?? '')))
  return readsTable || !plan.some((step) => /DERIVED/.test(String(step['select_type'])))
}

/**
 * For an account that may not read the view's tables, and so gets no plan. The server can delete only through a view of one table
 * that it merges. But with a subquery, MySQL merges the view only into writes.
 */
async function isPlainView(view: string, query: QueryFunction, quote: Quote): Promise<boolean> {
  const prepared = await query(`prepare headrace_view from ${quote(`delete from ${quotedTable(view)}`)}`).catch(nullIfInaccessible)
  if (prepared === null) return false
  await query('deallocate prepare headrace_view')
  const [definition] = await query(`show create view ${quotedTable(view)}`)
  return !/\(select /i.test(String(definition?.['Create View']))
}
