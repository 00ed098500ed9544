/**
 * Builds and runs the statements of `upsertMany`. An upsert is normally one INSERT … ON DUPLICATE KEY UPDATE. In these
 * cases, it instead looks up the rows, updates those that exist, and inserts the rest:
 *
 * - A row conflicts on a unique key other than the upsert key. ON DUPLICATE KEY UPDATE would update the wrong row, so a
 *   guard fails the statement.
 * - An amount is not a valid value by itself, such as -30 for an UNSIGNED column. The server checks the row to insert
 *   before it looks for a duplicate. An update runs no insert trigger, so if there may be one, the rows are bisected
 *   until only those with such amounts remain.
 * - The table has a key WITHOUT OVERLAPS, or the upsert has nothing to update and must not fire an update trigger.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { quoted } from '../catalog/table-metadata-cache.ts'
import { lockExisting, storedKeysOf } from './existing-rows.ts'
import {
  allowsNoopUpdate,
  guardAssignment,
  halvesOf,
  insert,
  insertIgnoringDuplicates,
  isGuardFailure,
  separateRepeats,
} from './inserts.ts'
import { columnIndexOf, type LiteralRows, type StatementSender, subsetOf } from './statement-sender.ts'
import { update } from './update-steps.ts'
import type { Change, Literals } from './updates.ts'

/** The key of an upsert, and the columns that it changes in an existing row. */
export type Upsert = Pick<Change, 'key' | 'changed'>

/** The errors with which the server refuses a value: out of range, SIGNAL in a trigger, and a CHECK on MySQL and on MariaDB. */
const refusedValueErrnos = new Set([1264, 1690, errno.signalled, 3819, 4025])

/** Returns the number of rows that were inserted or updated. */
export async function upsert(sender: StatementSender, input: LiteralRows, plan: Upsert): Promise<number> {
  const { table, target } = input
  const { key, changed } = plan
  const hasOtherKeys = table.uniqueIndexCount > 1
  if (changed.length === 0 && !hasOtherKeys && !table.hasOverlapKey) return insertIgnoringDuplicates(sender, input)
  const needsLookup = table.hasOverlapKey || (changed.length === 0 && !allowsNoopUpdate(table))

  const assignments = changed.map(({ column, isAdded }) => {
    const name = quoted(column.name)
    return `${name} = ${isAdded ? `${target}.${name} + ` : ''}values(${name})`
  })
  const matchesOwnKey = key.map(({ name }) => `${target}.${quoted(name)} = values(${quoted(name)})`).join(' and ')
  const guards = hasOtherKeys ? [guardAssignment(`(${matchesOwnKey}) is not true`, input)] : []
  const amountIndexes = changed.filter(({ isAdded }) => isAdded).map(({ column }) => columnIndexOf(input, column.name))
  const subtracts = (row: Literals): boolean => amountIndexes.some((index) => row[index]?.startsWith('-'))
  // A failed statement writes nothing, so its rows can be sent again.
  const write = async (rows: readonly Literals[]): Promise<number> => {
    const subset = { ...input, rows }
    if (needsLookup) return updateThenInsert(sender, subset, plan)
    try {
      if (changed.length === 0) return await insertIgnoringDuplicates(sender, subset, guards)
      await insert(sender, subset, [...guards, ...assignments])
      // Ignore the server's count of affected rows, which is 1 for an insert, and 2, 1 or 0 for an update.
      return rows.length
    } catch (error) {
      if (isGuardFailure(error)) return rows.length > 1 ? bisect(rows, write) : updateThenInsert(sender, subset, plan)
      if (!refusedValueErrnos.has(errnoOf(error) ?? 0) || amountIndexes.length === 0) throw error
      const mayHaveValidRows = rows.length > 1 && !rows.every(subtracts)
      return table.mayHaveInsertTrigger && mayHaveValidRows ? bisect(rows, write) : updateThenInsert(sender, subset, plan)
    }
  }
  let count = 0
  for (const chunk of sender.chunks(input.rows)) count += await write(chunk)
  return count
}

async function bisect(rows: readonly Literals[], write: (rows: readonly Literals[]) => Promise<number>): Promise<number> {
  let count = 0
  for (const half of halvesOf(rows)) count += await write(half)
  return count
}

/** An update can affect the write of another row, for example through a trigger or by freeing a unique value. */
const dependsOnOrder = ({ table }: LiteralRows, { changed }: Upsert): boolean =>
  (table.observesUpdates === true && changed.length > 0) ||
  table.constraints.some(({ columns, isRange }) => !isRange && changed.some(({ column }) => columns.includes(column.name.toLowerCase())))

/**
 * Updates the rows that exist, inserts the first row of each new key, and then does the same for the rows that repeat a
 * new key. If that would reorder rows whose order matters, the rows are bisected. The rows must fit into one statement.
 */
async function updateThenInsert(sender: StatementSender, input: LiteralRows, plan: Upsert, isRetry = false): Promise<number> {
  const { table, target } = input
  const { key, changed } = plan
  const existing = await lockExisting(sender, input, key, storedKeysOf(input, key))
  const indexes = changed.map(({ column }) => columnIndexOf(input, column.name))
  const inHalves = (rows: readonly Literals[]): Promise<number> =>
    bisect(rows, (half) => updateThenInsert(sender, { ...input, rows: half }, plan))
  const found = [...existing.keys()].filter((at) => existing[at] !== null)
  const missing = [...existing.keys()].filter((at) => existing[at] === null)
  const { firsts, repeats } = separateRepeats(input, [key], missing)
  const isReordered = [...found, ...firsts, ...repeats].some((at, nth) => at !== nth)
  if (isReordered && dependsOnOrder(input, plan)) return inHalves(input.rows)

  const updates =
    changed.length === 0
      ? []
      : found.map((at) => [...(existing[at] as Literals), ...indexes.map((index) => input.rows[at]?.[index] as string)])
  const names = [...key, ...changed.map(({ column }) => column)].map(({ name }) => quoted(name))
  await update(sender, table, { ...plan, target, names, mariadb: sender.mariadb }, updates)
  try {
    await insert(sender, subsetOf(input, firsts))
  } catch (error) {
    // Two spellings of a new key may be the same key, and another session may have inserted a row since the lookup.
    const isDuplicate = errnoOf(error) === errno.duplicateKey
    if (missing.length > 1 && (isDuplicate || refusedValueErrnos.has(errnoOf(error) ?? 0)))
      return updates.length + (await inHalves(subsetOf(input, missing).rows))
    if (isDuplicate && !isRetry) return updates.length + (await updateThenInsert(sender, subsetOf(input, missing), plan, true))
    throw error
  }
  const count = updates.length + firsts.length
  return repeats.length === 0 ? count : count + (await updateThenInsert(sender, subsetOf(input, repeats), plan))
}
