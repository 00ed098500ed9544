/**
 * Records and restores SQLite's AUTOINCREMENT counters, which a changeset does not include. The redo of a batch lists
 * only the counters that the batch changed, and leaves all other counters unchanged.
 */
import type { Prepare } from './replay-table-metadata.ts'

export const counterTable = 'sqlite_sequence'

/** A row of `sqlite_sequence`. The value is a decimal string, because it may exceed 2^53. The rowid is null if the row was deleted. */
type Counter = readonly [rowid: number | null, table: string, value: string | null]

export type Counters = readonly Counter[]

export function readCounters(prepare: Prepare): Counters {
  const query = `select json_group_array(json_array(rowid, cast(name as text), cast(cast(seq as integer) as text))) as list from ${counterTable}`
  return JSON.parse((prepare(query).get() as { list: string }).list) as Counters
}

export function changedCounters(before: Counters, after: Counters): Counters {
  const gone = new Map(before.map((counter) => [counter[1], counter]))
  const changed = after.filter(([rowid, table, value]) => {
    const old = gone.get(table)
    gone.delete(table)
    return old?.[0] !== rowid || old[2] !== value
  })
  return [...changed, ...[...gone.keys()].map((table): Counter => [null, table, null])]
}

/**
 * Writes the AUTOINCREMENT counters that a batch changed. Replaying the batch's rows also advances counters, so all
 * other counters are reset to their values from `before` the replay.
 */
export function restoreCounters(prepare: Prepare, before: Counters, changed: Counters): void {
  const insert = prepare(
    `insert into ${counterTable} (rowid, name, seq) select iif(?1 in (select rowid from ${counterTable}), null, ?1), ?2, cast(?3 as integer)`,
  )
  const tables = new Set(changed.map(([, table]) => table))
  prepare(`delete from ${counterTable}`).run()
  for (const [rowid, table, value] of [...changed, ...before.filter(([, table]) => !tables.has(table))])
    if (rowid !== null) insert.run(rowid, table, value)
}
