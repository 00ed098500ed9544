/**
 * Tests an in-process app with a fault injected at every step of a call. The faults are a concurrent `stop()`, an
 * aborted call, and a home database that is disconnected or does not respond.
 */
import { describe, expect, test } from 'vitest'
import { z } from 'zod'
import { temporaryFolder } from '../../test/support/apps.ts'
import { newDatabase } from '../../test/support/shared-servers.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import { postgres } from '../entries/postgres.ts'
import { sqlite, sqliteQueue } from '../entries/sqlite.ts'
import { accept, command, defineApp, query } from '../entries/index.ts'
import { injectAtEveryStep, type CallResult, withCallTimeout, type Scenario, type Fault } from '../../test/support/every-step.ts'
import { everyPair } from '../../test/support/every-pair.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'

const schema = 'create table if not exists tally (id text primary key not null, n integer not null)'

/** A storage setup for the app. `database` connects to the server through the given port, or directly if no port is given. */
interface Place {
  readonly port?: number
  readonly hasQueue?: boolean
  database(port?: number): DatabaseHandle
}

const places: Record<string, () => Promise<Place>> = {
  'SQLite': async () => ({ database: () => sqlite('book', { schema }) }),
  'SQLite behind a queue': async () => ({ hasQueue: true, database: () => sqlite('book', { schema }) }),
  async PostgreSQL() {
    const url = new URL(await newDatabase('postgres'))
    const own = Number(url.port)
    const database = (port = own) => postgres('book', { url: url.href.replace(`:${own}`, `:${port}`), schema, connectTimeoutMs: 500 })
    const direct = await database().connect()
    await direct.migrate()
    await direct.close()
    return { port: own, database }
  },
}

function appOf(place: Place, dataDir: string, port?: number) {
  const databases = { book: place.database(port) }
  const input = z.object({ id: z.string() })
  const add = command('add', {
    input,
    key: ({ id }) => id,
    databases,
    invalidates: ({ id }) => [id],
    async run({ input: { id }, databases: { book } }) {
      await book.upsertMany('tally', 'id', [{ id, n: 1 }], { add: ['n'] })
      return accept()
    },
  })
  const tally = query('tally', {
    input,
    key: ({ id }) => id,
    databases,
    load: async ({ id }, { book }) => Number((await book.selectIn<{ n: number }>('tally', 'id', [id]))[0]?.n ?? 0),
  })
  const limits = { retryBaseMs: 5, retryMaxMs: 50, batchRetriesMax: 1, handlerTimeoutMs: 10_000, queuePartitions: 1 }
  const short =
    port === undefined || port === 0 ? {} : { statementTimeoutMs: 500, stopTimeoutMs: 500, databaseWaitMs: 500, queryTimeoutMs: 2_000 }
  const queue = place.hasQueue === true ? { queue: sqliteQueue({ file: `${dataDir}/queue.sqlite` }) } : {}
  return { add, tally, app: defineApp({ name: 'tally', commands: [add], queries: [tally], dataDir, ...limits, ...short, ...queue }) }
}

type Call = (made: ReturnType<typeof appOf>, id: string, signal: AbortSignal) => Promise<unknown>

const calls = {
  start: ({ app }) => app.start(),
  submit: ({ app, add }, id, signal) => app.submit(add, { id }, { id, signal }),
  outcome: async ({ app, add }, id, signal) => (await app.enqueue(add, { id }, { id, signal })).outcome({ signal }),
  query: ({ app, tally }, id, signal) => app.query(tally, { id }, { signal }),
} satisfies Record<string, Call>

function sceneOf(place: Place, name: keyof typeof calls): Scenario {
  const dataDir = temporaryFolder()
  let runs = 0
  /**
   * Starts a new app on the same data, resends the command, and checks that the command is applied exactly once. If the
   * caller received an outcome, the command must already be applied before the resend.
   */
  const check = async (id: string, ending: CallResult): Promise<void> => {
    const { app, add, tally } = appOf(place, dataDir)
    await app.start()
    try {
      if (ending.status === 'fulfilled' && (name === 'submit' || name === 'outcome')) expect(await app.query(tally, { id })).toBe(1)
      expect(await app.submit(add, { id }, { id })).toMatchObject({ status: 'committed' })
      expect(await app.query(tally, { id })).toBe(1)
    } finally {
      await app.stop()
    }
  }
  return {
    ...(place.port === undefined ? {} : { port: place.port }),
    async open(port) {
      const made = appOf(place, dataDir, port)
      const id = `run-${++runs}`
      if (name !== 'start') await made.app.start()
      return {
        call: (signal) => calls[name](made, id, signal),
        close: () => made.app.stop(),
        // An app object can be started only once, so the call is not repeated. Instead, `check` verifies that a new app can start.
        ...(name === 'start' && { again: async () => {} }),
        check: (ending) => check(id, ending),
      }
    },
  }
}

const names = Object.keys(calls) as (keyof typeof calls)[]
const casesOn = (where: string, ...faults: Fault[]) =>
  names.flatMap((name) => faults.flatMap((fault) => (name === 'start' && fault === 'abort' ? [] : [{ where, name, fault }])))
const cases = everyPair(
  [
    ...casesOn('SQLite', 'close', 'abort'),
    ...casesOn('SQLite behind a queue', 'close'),
    ...casesOn('PostgreSQL', 'close', 'abort', 'cut', 'silence', 'silence-and-close'),
  ],
  ({ where, name, fault }) => [where, name, fault],
)
const missing = serverMissing('postgres')

const timeout = 1_800_000

for (const where of Object.keys(places)) {
  const skipped = where === 'PostgreSQL' ? missing : null
  describe.skipIf(skipped !== null)(`an app on ${where}${skipped === null ? '' : ` (${skipped})`}`, { timeout }, () => {
    test.each(cases.filter((each) => each.where === where))('survives a fault at every step of $name: $fault', async ({ name, fault }) => {
      const place = await (places[where] as () => Promise<Place>)()
      const scene = sceneOf(place, name)
      await injectAtEveryStep(
        fault,
        fault === 'silence' ? { ...scene, open: async (port) => withCallTimeout(await scene.open(port)) } : scene,
      )
    })
  })
}
