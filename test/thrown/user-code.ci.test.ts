/**
 * User code may throw any value, wherever that code runs. The operation must then fail with a message, as it does for
 * an ordinary error, and all other work must continue.
 */
import { join } from 'node:path'
import { pino } from 'pino'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { createCache } from '../../src/components/cache/index.ts'
import { ClientError, createClient } from '../../src/client/index.ts'
import { createServer } from '../../src/edge/index.ts'
import { sqlite, sqliteLocks, sqliteQueue, sqliteSagaLog, sqliteTransactions } from '../../src/entries/sqlite.ts'
import { accept, command, defineApp, query } from '../../src/entries/index.ts'
import { createLocks } from '../../src/components/lock/index.ts'
import { logEvents } from '../../src/operate/observe/log.ts'
import { createQueue } from '../../src/components/queue/index.ts'
import {
  createCoordinator,
  createOrchestrator,
  defineSaga,
  defineTcc,
  defineThreePhase,
  receiveCall,
} from '../../src/components/transaction/index.ts'
import { afterTest, errorOf, startForTest, temporaryFolder } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { oddThrows } from '../support/odd-throws.ts'
import { useSteppedClock } from '../support/stepped-clock.ts'

const input = z.object({ at: z.number() })
const reasons = oddThrows.map(({ reason }) => reason)
const places = [...oddThrows.keys()]
const file = (): string => join(temporaryFolder(), 'data.sqlite')
const nothing = (): void => {}

function fail({ at }: { readonly at: number }): never {
  throw oddThrows[at]?.make()
}

function closing<T extends { close(): unknown }>(thing: T): T {
  afterTest(() => thing.close())
  return thing
}

function memoryPino() {
  const lines: { readonly msg: string }[] = []
  return { lines, logger: pino({ level: 'warn' }, { write: (line) => void lines.push(JSON.parse(line)) }) }
}

describe('an app', () => {
  const common = { input, key: () => 'k', retries: 0 }

  it('turns a command whose handler throws into a dead letter, and logs it', async () => {
    const run = command('odd.run', { ...common, run: ({ input }) => fail(input) })
    // Only the first time that a command's `decide` throws is the batch retried and the thrown value logged. So each value gets a
    // separate command.
    const decides = places.map((at) => command(`odd.decide${at}`, { ...common, load: nothing, decide: () => fail({ at }), save: nothing }))
    const app = await startForTest(defineApp({ name: 'odd', commands: [run, ...decides], dataDir: temporaryFolder() }))
    const { lines, logger } = memoryPino()
    afterTest(logEvents('odd', logger, { linesMax: 1_000 }))
    for (const [at, decide] of decides.entries())
      for (const each of [run, decide, decide]) {
        const { position } = await app.submit(each, { at })
        expect(await app.deadLetters.get(position)).toMatchObject({ code: 'handler-failed', message: reasons[at] })
      }
    expect(lines.filter(({ msg }) => msg.startsWith('A command failed when run alone'))).toHaveLength(places.length)
  })

  it('rejects a call whose key function, schema or query throws', async () => {
    const key = command('odd.key', { input, key: fail, run: () => accept() })
    const schema = command('odd.schema', { ...common, input: input.refine(fail), run: () => accept() })
    const get = query('odd.get', { input, load: fail })
    const app = await startForTest(defineApp({ name: 'odd', commands: [key, schema], queries: [get], dataDir: temporaryFolder() }))
    for (const at of places) {
      const errors = await Promise.all([app.submit(key, { at }), app.submit(schema, { at }), app.query(get, { at })].map(errorOf))
      expect(errors.map(({ code }) => code)).toEqual(['handler-failed', 'handler-failed', 'query-failed'])
      for (const { message } of errors) expect(message).toContain(`failed: ${reasons[at]}`)
    }
  })

  it('returns an HTTP error response, and logs it, when identify or a query throws', async () => {
    const app = await startForTest(
      defineApp({
        name: 'odd',
        commands: [command('odd.run', { ...common, run: () => accept() })],
        queries: [query('odd.get', { input: z.object({ at: z.coerce.number() }), load: fail })],
        identify: {
          headers: ['x-at'],
          check: ({ headers }) => (headers['x-at'] === undefined ? { tenant: 't', caller: {} } : fail({ at: Number(headers['x-at']) })),
        },
        dataDir: temporaryFolder(),
      }),
    )
    const { lines, logger } = memoryPino()
    const server = closing(createServer(app, { logger }))
    const instances = new Set<unknown>()
    for (const at of places) {
      const url = `/queries/odd.get?at=${at}`
      const problems = [(await server.inject({ url })).json(), (await server.inject({ url, headers: { 'x-at': String(at) } })).json()]
      expect(problems).toMatchObject([{ code: 'query-failed' }, { code: 'identify-failed' }])
      for (const { instance } of problems) instances.add(instance)
    }
    // Values with the same description share a line.
    expect(lines).toMatchObject([...instances].map((instance) => ({ instance })))
  })
})

it('a consumer turns a message whose handler throws into a dead letter, and continues', async () => {
  const queue = closing(createQueue({ engine: sqliteQueue({ file: file() }) }))
  const topic = await queue.declare('odd', { partitions: 1 })
  await queue.consumer.run<{ at: number }>('odd', async ({ value }) => fail(value), { retries: 1, retryBaseMs: 1 })
  for (const at of places) await queue.producer.publish('odd', { at }, { key: 'k' })
  await expect.poll(async () => (await topic.deadLetters()).length).toBe(places.length)
  expect((await topic.deadLetters()).map(({ reason }) => reason.message)).toEqual(reasons)
})

describe('a run whose step throws is undone instead of parked', () => {
  const once = { retriesMax: 0 }
  const step = ({ input }: { readonly input: { readonly at: number } }): never => fail(input)
  const runs = {
    saga: defineSaga('odd', { input, steps: (saga) => saga.step('a', { do: step, undo: nothing, ...once }) }),
    TCC: defineTcc('odd', {
      input,
      participants: (tcc) => tcc.participant('a', { try: step, confirm: nothing, cancel: nothing, tryLimits: once }),
    }),
    'three-phase commit': defineThreePhase('odd', {
      input,
      participants: { a: { canCommit: step, preCommit: nothing, doCommit: nothing, abort: nothing, voteLimits: once } },
    }),
  }

  it.each(Object.entries(runs))('%s', async (_kind, run) => {
    const orchestrator = closing(createOrchestrator({ deployment: 'odd', log: sqliteSagaLog({ file: file() }), runs: [run] }))
    const ends = await Promise.all(places.map(async (at) => (await orchestrator.start(run, `run-${at}`, { at })).wait()))
    expect(ends).toMatchObject(reasons.map((message) => ({ status: 'undone', error: { message } })))
  })
})

describe('the caller receives the original thrown value', () => {
  async function passesThrough(call: (run: () => never) => Promise<unknown>): Promise<void> {
    // biome-ignore lint/suspicious/noThenProperty: a promise that is resolved with it never ends
    for (const { name, make } of [...oddThrows, { name: 'a thenable', make: () => ({ then: nothing }) }]) {
      const thrown = make()
      const same = await call(() => {
        throw thrown
      }).catch((error: unknown) => error === thrown)
      expect(same, name).toBe(true)
    }
  }

  it('from the loader of a cache', async () => {
    const cache = closing(createCache({}))
    let keys = 0
    await passesThrough((run) => cache.get(`key-${keys++}`, run))
  })

  it('from a function that runs under a lock', async () => {
    const locks = closing(createLocks(sqliteLocks({ file: file() })))
    await passesThrough((run) => locks.using('key', run))
  })

  it('from a SQLite transaction', async () => {
    await passesThrough(closing(sqliteTransactions({ file: file() })).transact)
  })

  it('from a transaction of a coordinator', async () => {
    const coordinator = closing(await createCoordinator({ deployment: 'odd', databases: [sqlite('data', { file: file() })] }))
    await passesThrough((run) => coordinator.transaction({ databases: ['data'] }, run))
  })
})

it('a service responds with status 500 when its transaction throws', async () => {
  const headers = { 'headrace-gid': 'odd_1', 'headrace-branch': 'a', 'headrace-operation': 'do', 'headrace-attempt': '1' }
  for (const at of places)
    expect(await receiveCall({ headers, transaction: () => fail({ at }), handlers: { do: nothing } })).toMatchObject({ status: 500 })
})

it('a client rejects with a ClientError when its fetch throws', async () => {
  useSteppedClock()
  const app = defineApp({
    name: 'odd',
    commands: [command('odd.run', { input, key: () => 'k', run: () => accept() })],
    queries: [query('odd.get', { input, load: fail })],
  })
  await Promise.all(
    places.map(async (at) => {
      const client = createClient<typeof app>({ urls: [`http://${refusingAddress}`], timeoutMs: 100, fetch: async () => fail({ at }) })
      const error = await client.query.odd.get({ at }).catch((error: unknown) => error)
      expect(error).toBeInstanceOf(ClientError)
      expect(error).toMatchObject({ message: expect.stringMatching(/did not respond: [^.]/) })
    }),
  )
})
