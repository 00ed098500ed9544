/**
 * Builds and runs the statements of `insertMany`.
 *
 * Duplicates are not skipped with INSERT IGNORE, which turns other errors into warnings. It also takes only a shared
 * lock on the existing row, so two transactions that then update the row would deadlock. Instead there are two ways:
 *
 * - ON DUPLICATE KEY UPDATE with an assignment that changes nothing. That is still an update, so it is used only if
 *   the table has no update trigger and no system versioning.
 * - Otherwise, the rows that exist are looked up and left out. The other rows are inserted by a statement that fails on
 *   a duplicate before it updates anything. A failed statement writes nothing, so its rows are bisected.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { changedRows, type Result, rowsOf } from '../../../connections/mysql/results.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { TableMetadata } from '../catalog/table-metadata-cache.ts'
import type { Column } from './columns.ts'
import { lockExisting, storedKeysOf } from './existing-rows.ts'
import { columnIndexOf, type LiteralRows, type StatementSender, subsetOf } from './statement-sender.ts'
import type { Literals } from './updates.ts'

/**
 * An SQL expression cannot raise an error directly. But adding 1 to this number is out of range in every SQL mode, and
 * the error message quotes the number.
 */
const uint64Max = '18446744073709551615'
const outOfRangeErrno = 1690

export const insertHead = ({ target, names }: LiteralRows): string => `insert into ${target} (${names.join(', ')}) values`
export const valuesOf = (rows: readonly Literals[]): string => rows.map((row) => `(${row.join(', ')})`).join(', ')

/** Returns an assignment that changes nothing, but evaluates `expression` for each row that has a duplicate key. */
const noopAssignment = (expression: string, { target, names }: LiteralRows): string =>
  `${names[0]} = if(${expression}, ${target}.${names[0]}, ${target}.${names[0]})`

/** Changes nothing, but fails the statement if `condition` is true for a row that has a duplicate key. */
export const guardAssignment = (condition: string, input: LiteralRows): string => noopAssignment(`${uint64Max} + (${condition}) > 0`, input)

export const isGuardFailure = (error: unknown): boolean =>
  errnoOf(error) === outOfRangeErrno && errorMessage(error).includes(`${uint64Max} + `)

/** Returns true if an update that changes nothing is allowed on the table, and is certain to have no effect. */
export const allowsNoopUpdate = (table: TableMetadata): boolean => table.observesUpdates === false && !table.hasOverlapKey

/** `updates` are the assignments for a row that already exists. Without them, a duplicate key is an error. */
export async function insert(sender: StatementSender, input: LiteralRows, updates: readonly string[] = []): Promise<number> {
  const head = insertHead(input)
  const tail = updates.length === 0 ? '' : ` on duplicate key update ${updates.join(', ')}`
  let changed = 0
  for (const chunk of sender.chunks(input.rows))
    changed += changedRows((await sender.send(input.table, [`${head} ${valuesOf(chunk)}${tail}`], head))[0])
  return changed
}

/** Returns the number of inserted rows. `guards` come from `guardAssignment`, for a table that `allowsNoopUpdate`. */
export async function insertIgnoringDuplicates(
  sender: StatementSender,
  input: LiteralRows,
  guards: readonly string[] = [],
): Promise<number> {
  if (!allowsNoopUpdate(input.table)) return (await insertMissing(sender, input, false)).size
  // With CLIENT_FOUND_ROWS, a skipped duplicate counts like an insert. So the duplicates are counted in a variable.
  const updates = [...guards, noopAssignment('(@headrace_kept := @headrace_kept + 1) > 0', input)].join(', ')
  const calls = sender.chunks(input.rows).map((chunk) => [`${insertHead(input)} ${valuesOf(chunk)} on duplicate key update ${updates}`])
  return input.rows.length - Number((await sendNoopUpdates(sender, input, '0', calls)).kept)
}

/** One statement per row makes the server report each AUTO_INCREMENT value. The result is null for a skipped duplicate. */
export async function insertEach(sender: StatementSender, input: LiteralRows, ignoresDuplicates: boolean): Promise<(Result | null)[]> {
  if (ignoresDuplicates && !allowsNoopUpdate(input.table)) {
    const inserted = await insertMissing(sender, input, true)
    return input.rows.map((_, at) => inserted.get(at) ?? null)
  }
  const head = insertHead(input)
  const all: (Result | null)[] = []
  for (const chunk of sender.chunks(input.rows)) {
    const inserts = chunk.map((row) => `${head} ${valuesOf([row])}`)
    if (ignoresDuplicates) {
      const recordSkipped = (at: number): string => noopAssignment(`(@headrace_kept := concat(@headrace_kept, ' ${at}')) is null`, input)
      const texts = inserts.map((text, at) => `${text} on duplicate key update ${recordSkipped(at)}`)
      const { results, kept } = await sendNoopUpdates(sender, input, "'kept'", [texts])
      const skipped = new Set(kept.split(' '))
      all.push(...results.map((result, at) => (skipped.has(String(at)) ? null : result)))
    } else all.push(...(await sender.send(input.table, inserts, head)))
  }
  return all
}

/**
 * Sends statements that record their duplicates in `@headrace_kept`, and returns the final value of that variable. Each
 * of `calls` is one round trip. Throws 'sql-conflict' if the table has gained an update trigger since its metadata was read.
 */
async function sendNoopUpdates(
  sender: StatementSender,
  input: LiteralRows,
  initial: string,
  calls: readonly (readonly string[])[],
): Promise<{ readonly results: Result[]; readonly kept: string }> {
  const { table } = input
  // The trace would take the query for a hidden program. An account that needs the trace could not see a new trigger.
  const read = `select concat(@headrace_kept) as kept, ${sender.isTraced && table.observesUpdates === 'unknown' ? 'false' : table.updateTriggerSql} as has_trigger`
  const results: Result[] = []
  for (const [at, texts] of calls.entries()) {
    const [before, after] = [at === 0 ? [`set @headrace_kept = ${initial}`] : [], at === calls.length - 1 ? [read] : []]
    results.push(...(await sender.send(table, [...before, ...texts, ...after], insertHead(input))))
  }
  const [row] = rowsOf(results.at(-1))
  if (Number(row?.['has_trigger']) === 1) sender.refuseAltered(table)
  return { results: results.slice(1, -1), kept: String(row?.['kept'] ?? 0) }
}

/** Updates no row. Returns the result of each inserted row's statement, by index. With `isSeparate`, each row has its own. */
async function insertMissing(sender: StatementSender, input: LiteralRows, isSeparate: boolean): Promise<Map<number, Result>> {
  const { table } = input
  const head = insertHead(input)
  // The guard tells a duplicate in this table from a duplicate that a trigger causes in another table, and it locks the
  // existing row exclusively.
  const tail = table.hasOverlapKey ? '' : ` on duplicate key update ${guardAssignment('1', input)}`
  const keys = table.uniqueKeys
    .map((key) => key.split(','))
    .filter((key) => key.every((name) => columnIndexOf(input, name) >= 0 && !table.triggerMaySet(name)))
    .map((key) => key.map((name) => table.columns.get(name) as Column))
  const inserted = new Map<number, Result>()
  /** Inserts all the rows, or returns false and inserts none if one of them is a duplicate. */
  const tryInsert = async (indexes: readonly number[]): Promise<boolean> => {
    const { rows } = subsetOf(input, indexes)
    const texts = (isSeparate ? rows.map((row) => [row]) : [rows]).map((each) => `${head} ${valuesOf(each)}${tail}`)
    const savepoint = texts.length > 1 ? ['savepoint headrace_rows'] : []
    try {
      const results = (await sender.send(table, [...savepoint, ...texts], head)).slice(savepoint.length)
      for (const [nth, at] of indexes.entries()) inserted.set(at, results[isSeparate ? nth : 0] as Result)
      return true
    } catch (error) {
      if (!(table.hasOverlapKey ? errnoOf(error) === errno.duplicateKey : isGuardFailure(error))) throw error
      if (savepoint.length > 0) await sender.send(table, ['rollback to savepoint headrace_rows'], head)
      return false
    }
  }
  const write = async (indexes: readonly number[]): Promise<void> => {
    let missing = indexes
    for (const key of keys) {
      if (missing.length < 2) break
      const existing = await lockExisting(sender, input, key, storedKeysOf(subsetOf(input, missing), key))
      missing = missing.filter((at, nth) => existing[nth] === null || isNewKey(input, key, at))
    }
    if (missing.length === 0) return
    const { firsts, repeats } = separateRepeats(input, keys, missing)
    // The repeats are looked up again, because a trigger that the account cannot see may have given their first row another key.
    if (await tryInsert(firsts)) await write(repeats)
    // Each half is looked up again too, which finds at once all rows that another session has inserted in the meantime.
    else if (missing.length > 1) for (const half of halvesOf(missing)) await write(half)
  }
  const pending = [...input.rows.keys()]
  for (const { length } of sender.chunks(input.rows)) await write(pending.splice(0, length))
  return inserted
}

/**
 * Separates the rows at `indexes` into first rows, and repeats that have one of the `keys` of an earlier first row.
 *
 * The repeats may be written last only if all first rows are inserted. The server may treat two first rows as
 * duplicates, for example if they spell a key differently. The caller must then write all rows in their given order.
 */
export function separateRepeats(
  input: LiteralRows,
  keys: readonly (readonly Column[])[],
  indexes: readonly number[],
): { readonly firsts: number[]; readonly repeats: number[] } {
  const subset = subsetOf(input, indexes)
  const storedKeys = keys.map((key) => storedKeysOf(subset, key))
  const [firsts, repeats]: [number[], number[]] = [[], []]
  const taken = new Set<string>()
  for (const [nth, at] of indexes.entries()) {
    const ids = keys.flatMap((key, keyIndex) => (isNewKey(input, key, at) ? [] : [`${keyIndex} ${storedKeys[keyIndex]?.[nth]?.join()}`]))
    if (ids.some((id) => taken.has(id))) repeats.push(at)
    else {
      firsts.push(at)
      for (const id of ids) taken.add(id)
    }
  }
  return { firsts, repeats }
}

/** Returns true if a row's key can equal no other key, because it contains null or leaves its value to AUTO_INCREMENT. */
function isNewKey(input: LiteralRows, key: readonly Column[], at: number): boolean {
  return key.some(({ name }) => {
    const value = input.rows[at]?.[columnIndexOf(input, name)]
    return value === 'null' || (value === '0' && name.toLowerCase() === input.table.autoIncrement)
  })
}

export const halvesOf = <T>(list: readonly T[]): T[][] => [
  list.slice(0, Math.ceil(list.length / 2)),
  list.slice(Math.ceil(list.length / 2)),
]
