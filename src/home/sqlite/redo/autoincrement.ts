/**
 * Records and restores the counters of AUTOINCREMENT, which a changeset lacks. The redo
 * lists the counters that its batch has changed, and leaves all other counters as they are.
 */
import type { Prepare } from './stored-table.ts'

export const counterTable = 'sqlite_sequence'

/** A row of `sqlite_sequence`. The value is in digits, because it may exceed 2^53. A deleted row has no rowid. */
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

/** Replaying rows moves the counters, so the counters from `before` the replay are written again, too. */
export function restoreCounters(prepare: Prepare, before: Counters, changed: Counters): void {
  const insert = prepare(
    `insert into ${counterTable} (rowid, name, seq) select iif(?1 in (select rowid from ${counterTable}), null, ?1), ?2, cast(?3 as integer)`,
  )
  const tables = new Set(changed.map(([, table]) => table))
  prepare(`delete from ${counterTable}`).run()
  for (const [rowid, table, value] of [...changed, ...before.filter(([, table]) => !tables.has(table))])
    if (rowid !== null) insert.run(rowid, table, value)
}
