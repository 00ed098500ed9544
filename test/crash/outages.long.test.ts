/**
 * Tests database servers that crash, shut down, freeze or close all connections while the node is under load. The node
 * must recover automatically, and no command may be lost, duplicated or partially applied. All in-doubt transactions
 * must be resolved within seconds after the servers are available again.
 */
import { afterAll, afterEach, beforeAll, describe, expect, test } from 'vitest'
import { pause } from '../../src/std/async/backoff.ts'
import { createRandom, type Random } from '../../src/std/random.ts'
import type { Load, LoadShape } from './load.ts'
import { AppProcess, type Submission } from './process.ts'
import {
  type DatabaseSet,
  type Engine,
  newPlaces,
  ownTable,
  preparedIn,
  readServer,
  type Servers,
  serversMissing,
  startServers,
  stopServers,
} from './servers.ts'
import { type ProcessPlan, assertInvariants, runScenario } from './scenario.ts'
import { type Places, temporaryFolder } from './world.ts'

const sets = {
  'stock and orders in PostgreSQL, wallet in MariaDB': { of: { stock: 'postgres', orders: 'postgres', wallet: 'mariadb' }, shared: true },
  'one in PostgreSQL, one a file, one in MariaDB': { of: { stock: 'postgres', wallet: 'mariadb' } },
  'one a file, two in MariaDB': { of: { orders: 'mariadb', stock: 'mariadb' } },
} as const satisfies Record<string, DatabaseSet>

/** The time allowed for resolving all in-doubt transactions after the databases are available again, in milliseconds. */
const resolvedMsMax = 30_000
const pollIntervalMs = 20
/** The maximum random delay before a fault is injected, in milliseconds. The delay lets the fault hit any phase of a batch. */
const afterMsMax = 20

/** The faults that can be injected into a database server. Each function resolves when the server is available again. */
const serverFaults = {
  'killed with SIGKILL': async (server, _url, random) => {
    await server.kill('SIGKILL')
    await pause(random.int(800))
    await server.restart()
  },
  'stopped and restarted': async (server, _url, random, engine) => {
    await server.kill(engine === 'postgres' ? 'SIGINT' : 'SIGTERM')
    await pause(random.int(800))
    await server.restart()
  },
  'frozen temporarily': async (server, _url, random) => {
    server.pause()
    await pause(random.between(1_000, 3_000))
    server.resume()
  },
  'made to terminate every connection': async (_server, url, _random, engine) => {
    if (engine === 'postgres') {
      await readServer(
        url,
        'select pg_terminate_backend(pid) from pg_stat_activity where datname = current_database() and pid <> pg_backend_pid()',
      )
      return
    }
    const connections = await readServer<{ id: number }>(
      url,
      'select id from information_schema.processlist where db = database() and id <> connection_id()',
    )
    // Ignore errors, because a connection may have closed by itself since it was listed.
    for (const { id } of connections) await readServer(url, `kill connection ${id}`).catch(() => undefined)
  },
} as const satisfies Record<string, (server: Servers[Engine], url: string, random: Random, engine: Engine) => Promise<void>>

type FaultName = keyof typeof serverFaults
const faultNames = Object.keys(serverFaults) as FaultName[]

interface ScheduledFault {
  /** The number of additional commands that must be acknowledged before the fault is injected, so that the fault occurs under load. */
  readonly after: number
  readonly engine: Engine
  readonly fault: FaultName
}

/**
 * Allows enough retries to outlast every injected fault, so no command is refused because its retries ran out. No
 * command may be lost either.
 */
const generousRetries = {
  HEADRACE_BATCH_RETRIES_MAX: 100,
  HEADRACE_RETRY_MAX_MS: 200,
  HEADRACE_BATCH_COMMANDS_MAX: 4,
  // An outage lasts longer than this timeout, but must not count as a failure of the handler.
  HEADRACE_HANDLER_TIMEOUT_MS: 500,
}
/**
 * The node refuses commands for an unavailable database when they would delay commands for other databases. The test
 * then resends the refused commands.
 */
const unavailableRefusals = { later: 'engine-unavailable' } as const
const long: LoadShape = { senders: 8, commandsPerSender: 40, enqueued: 0.3, poisoned: 0 }

describe.skipIf(serversMissing !== null)(`a database on a server${serversMissing === null ? '' : ` (${serversMissing})`}`, () => {
  let servers: Servers
  beforeAll(async () => {
    servers = await startServers()
  })
  afterAll(() => stopServers(servers))
  // Restart any server that a failed test has left stopped.
  afterEach(async () => {
    for (const server of Object.values(servers)) await readServer(server.url, 'select 1').catch(() => server.restart({ hard: true }))
  })

  /** Returns a function that injects the scheduled faults one at a time, and checks that the node makes progress after each fault. */
  const faultInjector =
    (places: Places, schedule: readonly ScheduledFault[], random: Random): NonNullable<ProcessPlan['injectFaults']> =>
    async (process, load) => {
      for (const { after, engine, fault } of schedule) {
        const enough = Math.min(load.acknowledged + after, load.sent.length)
        const met = await process
          .until(() => load.acknowledged >= enough)
          .then(
            () => true,
            () => false,
          )
        // The process was killed before this fault could be injected. Faults continue in the next process.
        if (!met) return
        await pause(random.int(afterMsMax))
        await serverFaults[fault](servers[engine], urlOf(places, engine), random, engine)
        if (process.exit === null) await expectProgress(places, load, process, `${engine} was ${fault}`)
      }
    }

  for (const fault of faultNames) {
    test(`${fault}: no command is lost, duplicated or partially applied, and nothing stays in doubt`, async ({ onTestFinished }) => {
      const seed = faultNames.indexOf(fault) + 1
      const places = await newPlaces(servers, sets['stock and orders in PostgreSQL, wallet in MariaDB'])
      const schedule: ScheduledFault[] = [
        { after: 20, engine: 'postgres', fault },
        { after: 60, engine: 'mariadb', fault },
      ]
      const processes = [{ injectFaults: faultInjector(places, schedule, createRandom(seed)) }]
      assertInvariants(
        await runScenario({
          dataDir: temporaryFolder(onTestFinished),
          places,
          seed,
          shape: long,
          limits: generousRetries,
          processes,
          refusals: unavailableRefusals,
        }),
      )
    })
  }

  for (const fault of faultNames) {
    test(`that is home, ${fault}: no command is lost, duplicated or partially applied`, async ({ onTestFinished }) => {
      const places = await newPlaces(servers, { of: { stock: 'postgres', orders: 'postgres', wallet: 'postgres' }, shared: true })
      const schedule: ScheduledFault[] = [20, 60].map((after) => ({ after, engine: 'postgres', fault }))
      const processes = [{ injectFaults: faultInjector(places, schedule, createRandom(faultNames.indexOf(fault) + 1)) }]
      // With this fraction, nearly half of the batches contain only table commands, and send their writes together with the commit.
      const shape = { ...long, tables: 0.8 }
      assertInvariants(
        await runScenario({ dataDir: temporaryFolder(onTestFinished), places, seed: 1, shape, limits: generousRetries, processes }),
      )
    })
  }

  test('that is home and is unavailable for longer than the timeouts: the node resumes automatically afterwards', async ({
    onTestFinished,
  }) => {
    const places = await newPlaces(servers, { of: { stock: 'postgres', orders: 'postgres', wallet: 'postgres' }, shared: true })
    const injectFaults: ProcessPlan['injectFaults'] = async (process, load) => {
      await process.until(() => load.acknowledged >= 20)
      await servers.postgres.kill('SIGKILL')
      await pause(12_000)
      await servers.postgres.restart()
      await expectProgress(places, load, process, 'home was unavailable')
    }
    // Enqueue no commands, so that none are waiting in home. A request for the outcome of such a command would fail while home is
    // unavailable.
    const shape = { ...long, enqueued: 0 }
    assertInvariants(
      await runScenario({
        dataDir: temporaryFolder(onTestFinished),
        places,
        seed: 3,
        shape,
        limits: generousRetries,
        processes: [{ injectFaults }],
        refusals: { later: 'engine-unavailable' },
      }),
    )
  })

  test('that has a long outage: commands are refused without being stored, and are accepted again afterwards', async ({
    onTestFinished,
  }) => {
    const places = await newPlaces(servers, sets['stock and orders in PostgreSQL, wallet in MariaDB'])
    const injectFaults: ProcessPlan['injectFaults'] = async (process, load) => {
      await process.until(() => load.acknowledged >= 20)
      await servers.mariadb.kill('SIGKILL')
      try {
        await process.until(() => load.refused >= 10)
      } finally {
        await servers.mariadb.restart()
      }
      await expectProgress(places, load, process, 'mariadb had a long outage')
    }
    const result = await runScenario({
      dataDir: temporaryFolder(onTestFinished),
      places,
      seed: 1,
      // Enqueue no commands, because a persisted command is never refused. It waits on disk for as long as the outage lasts.
      shape: { ...long, enqueued: 0 },
      limits: { HEADRACE_BATCH_COMMANDS_MAX: 4 },
      refusals: { later: 'engine-unavailable' },
      processes: [{ injectFaults }],
    })
    assertInvariants(result)
    expect(result.load.refused).toBeGreaterThanOrEqual(10)
  })

  describe('at startup', () => {
    const buy = (id: string): Submission => ({
      command: 'order.buy',
      id,
      input: { sku: 'sku0', buyer: 'buyer0', units: 1, sender: id, number: 0 },
    })
    const limits = { HEADRACE_DATABASE_WAIT_MS: 700 }

    test('that is unavailable delays the startup until it is available again', async ({ onTestFinished }) => {
      const places = await newPlaces(servers, sets['one in PostgreSQL, one a file, one in MariaDB'])
      await servers.postgres.kill('SIGKILL')
      const node = new AppProcess({ dataDir: temporaryFolder(onTestFinished), places })
      onTestFinished(async () => void (await node.kill()))
      await pause(800)
      await servers.postgres.restart()
      expect(await node.started).toBe('ready')
      expect(await node.submit(buy('a'))).toHaveProperty('outcome')
      await node.stop()
    })

    for (const engine of ['postgres', 'mariadb'] as const) {
      test(`that stays unavailable fails the startup in bounded time, with its name but not its password: ${engine}`, async ({
        onTestFinished,
      }) => {
        const places = await newPlaces(servers, sets['one in PostgreSQL, one a file, one in MariaDB'])
        const name = engine === 'postgres' ? 'stock' : 'wallet'
        const url = new URL(places[name] as string)
        url.password = 'hush-hush'
        await servers[engine].kill('SIGKILL')
        onTestFinished(() => servers[engine].restart())
        const node = new AppProcess({ dataDir: temporaryFolder(onTestFinished), places: { ...places, [name]: url.href }, limits })
        const refusal = await node.started
        expect(refusal).toMatchObject({ refused: 'engine-unavailable', message: expect.stringContaining(`'${name}'`) })
        await node.ended
        expect(`${JSON.stringify(refusal)} ${node.stderr}`).not.toContain('hush-hush')
      })
    }

    test("that lacks Headrace's tables is refused with an error that suggests headrace migrate", async ({ onTestFinished }) => {
      const name = `bare_${process.pid}`
      for (const engine of ['postgres', 'mariadb'] as const) {
        const { url } = servers[engine]
        await readServer(url, `create database ${name}`)
        const places = { wallet: url.replace(/[^/]+$/, name) }
        const refusal = await AppProcess.refused({ dataDir: temporaryFolder(onTestFinished), places, limits })
        expect(refusal).toMatchObject({ refused: 'tables-missing', message: expect.stringContaining('headrace migrate') })
      }
    })

    test('that belongs to another data directory is refused', async ({ onTestFinished }) => {
      const places = await newPlaces(servers, sets['one in PostgreSQL, one a file, one in MariaDB'])
      const first = temporaryFolder(onTestFinished)
      await (await AppProcess.ready({ dataDir: first, places })).stop()
      const refusal = await AppProcess.refused({ dataDir: temporaryFolder(onTestFinished), places, limits })
      expect(refusal).toMatchObject({ refused: 'database-claimed', message: expect.stringContaining('--release') })
      await (await AppProcess.ready({ dataDir: first, places })).stop()
    })
  })
})

function urlOf(places: Places, engine: Engine): string {
  const url = Object.values(places).find((each) => each.startsWith('postgres:') === (engine === 'postgres'))
  if (url === undefined) throw new Error(`None of the databases is in ${engine}`)
  return url
}

/**
 * Waits until the currently prepared transactions are resolved and at least one more command is acknowledged. Throws if
 * this takes longer than `resolvedMsMax`.
 */
async function expectProgress(places: Places, load: Load, process: AppProcess, what: string): Promise<void> {
  const until = performance.now() + resolvedMsMax
  const before = load.acknowledged
  const prepared = async (): Promise<string[]> => {
    const lists = await Promise.all([...new Set(Object.values(places))].map(preparedHere))
    return [...new Set(lists.flat())]
  }
  let inDoubt = await prepared()
  while (process.exit === null && (inDoubt.length > 0 || (load.acknowledged === before && before < load.sent.length))) {
    if (performance.now() > until)
      throw new Error(
        `8 in doubt ends by itself: ${resolvedMsMax} ms after ${what}, ${inDoubt.length === 0 ? 'no command was answered' : `${inDoubt.join(', ')} is still prepared`}`,
      )
    await pause(pollIntervalMs)
    const now = await prepared()
    inDoubt = inDoubt.filter((gid) => now.includes(gid))
  }
}

async function preparedHere(url: string): Promise<string[]> {
  const rows = await readServer<{ deployment: string | Buffer }>(url, `select deployment from ${ownTable(url, 'epoch')}`)
  const lists = await Promise.all(rows.map(({ deployment }) => preparedIn(url, String(deployment))))
  return lists.flat()
}
