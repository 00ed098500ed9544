/**
 * Measures how much large backlogs in the home database slow down other commands. The backlogs are a million commands
 * parked behind blocked keys, one dead letter that blocks each of these keys, and a million events whose topic is full.
 * Each round restarts the app.
 */
import { randomUUID } from 'node:crypto'
import { join } from 'node:path'
import { setTimeout as pause } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { postgres } from 'headrace/postgres'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import pg from 'pg'
import { z } from 'zod'
import { fillBacklogs } from '../../test/support/seed-backlog.ts'
import { type Comparison, comparison, inLanes, type ContenderFactory, timedInLanes } from '../harness.ts'
import { newDatabase, postgresql, type Shared } from '../queue/servers.ts'

const name = 'waiting'
const topic = 'unheard'
const schema = 'create table if not exists note (id text not null, n bigint not null);'
const blockedKeys = 100_000
const behindEach = 10
const callers = 512
const commandsPerRound = 60_000
const callsPerRound = 50
/**
 * The pause between starting the app and measuring. After a start, the relay scans all stored events once to find the
 * events of topics that are not full.
 */
const settleMs = 2_500

const databaseOf = (url: string | null) => (url === null ? sqlite('notes', { schema }) : postgres('notes', { url, schema }))

function defineNotes(dataDir: string, url: string | null) {
  const notes = databaseOf(url)
  const write = command('note.write', {
    input: z.object({ n: z.int() }),
    key: ({ n }) => `free-${n % 1_000}`,
    databases: { notes },
    load: async () => null,
    decide: () => accept(),
    async save(_, accepted, databases) {
      const rows = accepted.map(({ id, input: { n } }) => ({ id, n }))
      await databases.notes.insertMany('note', rows)
    },
  })
  const events = { topics: { [topic]: { partitions: 1, messagesMax: 1 } }, queue: sqliteQueue({ file: join(dataDir, 'events.queue') }) }
  return { app: defineApp({ name, dataDir, home: notes, commands: [write], events, eventsMax: 2_000_000 }), write }
}

async function migrated(server: Shared): Promise<string> {
  const url = await newDatabase(await server.enter())
  const participant = await postgres('notes', { url, schema }).connect()
  await participant.migrate()
  await participant.close()
  return url
}

/** Vacuums the database. Otherwise autovacuum would do this work within a minute, while the other contender is being measured. */
async function vacuum(url: string): Promise<void> {
  const client = new pg.Client(url)
  await client.connect()
  await client.query('vacuum analyze')
  await client.end()
}

async function msOf(work: () => Promise<unknown>): Promise<number> {
  const started = performance.now()
  await work()
  return performance.now() - started
}

function withBlocked(server: Shared | null, keys: number): ContenderFactory {
  return async ({ directory, quick }) => {
    const url = server === null ? null : await migrated(server)
    const place = { app: name, dataDir: directory, databases: [databaseOf(url)], home: 'notes' }
    await fillBacklogs(place, { keys: quick ? keys / 100 : keys, behindEach, command: 'note.write', topic })
    if (url !== null) await vacuum(url)
    return {
      async run() {
        const { app, write } = defineNotes(directory, url)
        const startMs = await msOf(() => app.start())
        try {
          if (keys > 0 && !quick) await pause(settleMs)
          const sample = await timedInLanes(quick ? 1_000 : commandsPerRound, callers, (n) =>
            app.submit(write, { n }, { id: randomUUID() }),
          )
          const statusMs = (await msOf(() => inLanes(callsPerRound, 1, () => app.status()))) / callsPerRound
          return { ...sample, startMs, statusMs }
        } finally {
          await app.stop()
        }
      },
      close: () => server?.leave(),
    }
  }
}

export function waiting(): Comparison[] {
  return Object.entries({ SQLite: null, PostgreSQL: postgresql() }).map(([engine, server]) =>
    comparison({
      unit: 'commands/s',
      contenders: { backlogs: withBlocked(server, blockedKeys), empty: withBlocked(server, 0) },
      figures: [
        { name: `${engine}, rate with backlogs`, of: 'backlogs' },
        { name: `${engine}, rate with backlogs relative to an empty home`, ratio: ['backlogs', 'empty'], goal: { atLeast: 0.9 } },
        { name: `${engine}, status request with backlogs`, of: 'backlogs', take: 'statusMs', unit: 'ms', goal: { atMost: 5 } },
        { name: `${engine}, status request with an empty home`, of: 'empty', take: 'statusMs', unit: 'ms' },
        { name: `${engine}, startup with backlogs`, of: 'backlogs', take: 'startMs', unit: 'ms', goal: { atMost: 5_000 } },
        { name: `${engine}, startup with an empty home`, of: 'empty', take: 'startMs', unit: 'ms' },
      ],
    }),
  )
}
