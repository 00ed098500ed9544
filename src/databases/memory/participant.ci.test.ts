import { describe, it } from 'vitest'
import { participantConformance } from '../../../test/support/databases/participant-conformance.ts'
import { MemoryParticipant, MemoryStore } from '../../entries/memory.ts'
import type { Session } from './store.ts'

const tables = { item: { key: 'id' }, pair: { key: ['a', 'b'] } }
const store = new MemoryStore('shop', tables)

/** The names of the conformance tests that are skipped, because the in-memory database has neither SQL nor Headrace's tables. */
const notPromised = new Set([
  'reports which tables are missing and how to create them',
  'reports no problem for a database that is set up, and allows the setup to run twice',
  'keeps the branches of two participants of one database apart',
  'insert, update, add, upsert and delete sets of rows, and return the row count',
  'find rows by sets of values, each value once',
  'accept composite keys',
  'preserve integers beyond 2^53 exactly',
  'run a query from a query builder with its values bound in order',
  'bind values as parameters and never interpolate them',
  'refuse invalid calls without changing anything',
])
const runner = Object.assign(
  (name: string, run: () => Promise<void>): void => {
    if (notPromised.has(name)) it.skip(`${name} (not applicable: memory has no SQL, and no tables of Headrace)`, run)
    else it(name, run)
  },
  { skip: it.skip },
)

participantConformance({ describe, it: runner }, 'memory', {
  open: async ({ name = 'left' } = {}) => new MemoryParticipant(name, store, { tables, lockWaitMs: 300 }),
  empty: async () => {
    for (const table of store.tables.values()) table.rows.clear()
  },
  insertRaw: async (client, id, n) => {
    store.write(client as Session, 'item', `string:${id}`, { id, n, note: null })
  },
  byHand: async (end, gid) => {
    store.endPrepared(gid, end)
  },
})
