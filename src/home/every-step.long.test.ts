/**
 * Injects a fault at every step of home's operations, on every engine: opening home, committing a batch, persisting a
 * command and deleting expired outcomes.
 */
import { describe, expect, test } from 'vitest'
import { skipSuffix } from '../../test/crash/disk.ts'
import type { DatabaseHandle } from '../databases/contract.ts'
import { postgres } from '../databases/postgres/database.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { injectAtEveryStep, withCallTimeout, type Scenario, type Fault, type Subject } from '../../test/support/every-step.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import type { Home, HomeOptions } from './contract.ts'
import { homeClosedError } from './batch-failures.ts'
import { commitOf, entryOf, outcomeOf, recordOf } from '../../test/support/home/harness.ts'
import { nodeInfo } from '../../test/support/cluster/node-info.ts'
import type { SharedHome } from './cluster-contract.ts'
import { openHome, shareHome } from './open.ts'
import { openReaders } from './open-query-readers.ts'
import { store } from '../../test/support/home/postgres/homes.ts'
import { newFolder } from '../../test/support/home/sqlite/homes.ts'

const schema = 'create table if not exists item (id text primary key not null, n bigint not null, note text)'

/** The storage that one scenario uses. Without a proxy port, `options` connects directly and uses long timeouts. */
interface Place {
  readonly port?: number
  options(port?: number): HomeOptions
}

const optionsOf = (dataDir: string, databases: DatabaseHandle[], hasFaults: boolean): HomeOptions => ({
  app: 'unit',
  dataDir,
  databases,
  home: 'left',
  databaseWaitMs: hasFaults ? 1_000 : 30_000,
  statementTimeoutMs: hasFaults ? 1_000 : 30_000,
  outcomeRetentionMs: 86_400_000,
  queue: null,
})

async function inFiles(...names: string[]): Promise<Place> {
  const dataDir = newFolder()
  return {
    options: () =>
      optionsOf(
        dataDir,
        names.map((name) => sqlite(name, { schema })),
        false,
      ),
  }
}

async function inPostgres(): Promise<Place> {
  const { url } = await store()
  return {
    port: Number(new URL(url).port),
    options(port) {
      if (port === undefined) return optionsOf('/nowhere', [postgres('left', { url })], false)
      const through = Object.assign(new URL(url), { port: String(port) }).href
      return optionsOf('/nowhere', [postgres('left', { url: through, connectTimeoutMs: 2_000, statementTimeoutMs: 1_000 })], true)
    },
  }
}

/** Opens home as the next owner would, passes it to `inspect`, and closes it. */
async function withNextOwner(place: Place, inspect: (home: Home) => Promise<void>): Promise<void> {
  const home = await openHome(place.options())
  try {
    await inspect(home)
  } finally {
    await home.close()
  }
}

/**
 * Returns what the caller of a write learned: true if the write committed, false if it did not, and null if the result
 * is unknown until the next start.
 */
const reportedResult = (writing: Promise<unknown>): Promise<boolean | null> =>
  writing.then(
    () => true,
    (error: unknown) => (HeadraceError.is(error) && error.code === 'storage-failed' ? null : false),
  )

let positions = 0

/**
 * Builds a scenario in which each call writes a new command. `has` returns one boolean for each record that the write
 * should leave, true if that record exists.
 */
function writing(
  write: (home: Home, position: number) => Promise<unknown>,
  has: (home: Home, id: string, place: Place) => Promise<boolean[]>,
) {
  return async (place: Place, port: number): Promise<Subject> => {
    const home = await openHome(place.options(port))
    const writes = new Map<number, Promise<boolean | null>>()
    return {
      call() {
        const written = write(home, ++positions)
        writes.set(positions, reportedResult(written))
        return written
      },
      close: () => home.close(),
      check: () =>
        withNextOwner(place, async (next) => {
          for (const [position, isTrue] of writes) {
            const traces = await has(next, entryOf(position).id, place)
            expect(new Set(traces)).toEqual(new Set([(await isTrue) ?? traces[0]]))
          }
        }),
    }
  }
}

const namesIn = (place: Place): string[] => place.options().databases.map(({ name }) => name)

const scenes: Record<string, (place: Place, port: number) => Promise<Subject>> = {
  async 'a start'(place, port) {
    const lifetime = new Lifetime(homeClosedError)
    const start = async (): Promise<void> => (await openHome({ ...place.options(port), stopping: lifetime.signal })).close()
    return { call: () => lifetime.call(start), close: () => lifetime.close(), check: () => withNextOwner(place, (home) => home.probe()) }
  },

  'a batch': (place, port) =>
    writing(
      async (home, position) => {
        const entry = entryOf(position)
        const batch = await home.begin(namesIn(place), [entry.id])
        try {
          for (const name of namesIn(place)) await batch.database(name).insertMany('item', [{ id: entry.id, n: 1, note: null }])
          await batch.commit(recordOf({ position, outcomes: [outcomeOf(entry)] }))
        } finally {
          await batch.abort()
        }
      },
      async (home, id) => {
        const readers = await openReaders(place.options())
        const rows = await Promise.all(namesIn(place).map((name) => readers.database(name).selectIn('item', 'id', [id])))
        await readers.close()
        return [(await home.outcomes([id])).has(id), ...rows.map(({ length }) => length === 1)]
      },
    )(place, port),

  /** Leaves the batch open, as a handler that hangs would. */
  async 'a batch that is never finished'(place, port) {
    const home = await openHome(place.options(port))
    let open: Promise<{ abort(): Promise<void> }> | null = null
    return {
      async call() {
        await open?.then((batch) => batch.abort()).catch(() => undefined)
        open = home.begin(namesIn(place), [])
        await open
      },
      close: () => home.close(),
    }
  },

  'a command to persist': writing(
    (home, position) => home.append([entryOf(position)]),
    async (home, id) => [(await home.waitingAmong([id])).has(id)],
  ),

  async 'a clean-up'(place, port) {
    const home = await openHome({ ...place.options(port), outcomeRetentionMs: 2 })
    await commitOf(home, { position: ++positions, outcomes: [outcomeOf(entryOf(positions))] })
    await pause(5)
    return {
      call: () => home.prune().then(() => home.probe()),
      close: () => home.close(),
      check: () =>
        withNextOwner(place, async (next) => {
          const ids = Array.from({ length: positions }, (_, n) => entryOf(n + 1).id)
          expect((await next.counts()).outcomes).toBe((await next.outcomes(ids)).size)
        }),
    }
  },
}

/** Builds a scenario in which the node has been removed from the cluster as dead, so its next heartbeat registers the node again. */
async function heartbeatSubject(place: Place, port: number, fault: Fault): Promise<Subject> {
  const shared = async (name: string, port?: number) => (await shareHome(place.options(port), { name, life: name })) as SharedHome
  const name = `node-${++positions}`
  const node = await shared(name, port)
  await node.join(nodeInfo)
  for (const row of (await node.heartbeat(nodeInfo)).nodes) await node.removeNode(row)
  return {
    call: () => node.heartbeat(nodeInfo),
    close: () => node.close(),
    async check() {
      const other = await shared('other')
      const { nodes } = await other.heartbeat(nodeInfo)
      await other.close()
      if (fault !== 'silence-and-close') expect(nodes.map((row) => row.name)).not.toContain(name)
    },
  }
}

const long = { timeout: 1_800_000 }

function sceneOf({ port }: Place, fault: Fault, open: (port: number) => Promise<Subject>): Scenario {
  return { ...(port === undefined ? {} : { port }), open: fault === 'silence' ? (port) => open(port).then(withCallTimeout) : open }
}

const casesOf = (names: readonly string[], ...faults: Fault[]) => names.flatMap((name) => faults.map((fault) => [name, fault] as const))

describe.each([
  ['one SQLite file', () => inFiles('left')],
  ['two SQLite files', () => inFiles('left', 'right')],
])('home in %s', (_engine, create) => {
  test.each(casesOf(Object.keys(scenes), 'close'))('%s survives the fault %s at every step', long, async (name, fault) => {
    const place = await create()
    await injectAtEveryStep(
      fault,
      sceneOf(place, fault, (port) => (scenes[name] as (typeof scenes)[string])(place, port)),
    )
  })
})

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`home in PostgreSQL${skipSuffix(missing)}`, () => {
  const names = [...Object.keys(scenes), 'a heartbeat']
  test.each(casesOf(names, 'close', 'cut', 'silence', 'silence-and-close'))(
    '%s survives the fault %s at every step',
    long,
    async (name, fault) => {
      const place = await inPostgres()
      await injectAtEveryStep(
        fault,
        sceneOf(place, fault, (port) => scenes[name]?.(place, port) ?? heartbeatSubject(place, port, fault)),
      )
    },
  )
})
