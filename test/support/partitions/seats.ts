/** A test app with partitions. A hold sets a timer in the partition of its seat, and a payment cancels in that of its buyer. */
import { z } from 'zod'
import { postgres } from '../../../src/databases/postgres/database.ts'
import { sqlite } from '../../../src/databases/sqlite/database.ts'
import { type AcceptOptions, type AppDefinition, accept, command, defineApp, followUp, query, table } from '../../../src/entries/index.ts'

const schema = 'create table if not exists release (seat text primary key)'
export const holdMs = 600_000

/** `where` is a URL for shared tables, a list of URLs for shards, or null for SQLite files. */
export function seats(where: string | readonly string[] | null, options: Partial<AppDefinition> = {}) {
  const database =
    where === null
      ? sqlite('seats', { schema })
      : postgres('seats', typeof where === 'string' ? { url: where, schema } : { urls: where, schema })
  const releases = table<{ seat: string }>(database, 'release').key('seat')
  const input = z.object({ seat: z.union([z.string(), z.number()]) })
  const release = command('release', {
    input,
    key: ({ seat }) => seat,
    tables: { releases },
    perform: (): string => 'called',
    run({ input: { seat }, tables, performed }) {
      tables.releases.insert({ seat: String(seat) })
      return accept(performed, options.events === undefined ? {} : { emit: [{ topic: 'released', message: seat }] })
    },
  })
  // Neither its form nor its key is that of a cancel, so only its routing value orders the two.
  const hold = command('hold', {
    input,
    key: ({ seat }) => `${seat}/hold`,
    databases: { database },
    run: ({ input }) => accept(null, { send: [followUp(release, input, { afterMs: holdMs, name: `hold:${input.seat}` })] }),
  })
  const pay = command('pay', {
    input: z.object({ buyer: z.string(), cancel: z.custom<AcceptOptions['cancel']>().optional(), holds: z.array(z.string()).default([]) }),
    partitionBy: 'buyer',
    key: ({ buyer }) => buyer,
    tables: {},
    retries: 0,
    run: ({ input: { cancel, holds } }) => accept(null, { cancel, send: holds.map((seat) => followUp(hold, { seat })) }),
  })
  const isReleased = query('released', {
    input,
    tables: { releases },
    load: async ({ seat }, tables) => Boolean(await tables.releases.get(String(seat))),
  })
  const partitions = Array.isArray(where) ? undefined : 2
  const app = defineApp({
    name: 'seats',
    commands: [hold, release, pay],
    queries: [isReleased],
    partitions,
    partitionBy: 'seat',
    ...options,
  })
  return { app, database, hold, release, pay, isReleased }
}
