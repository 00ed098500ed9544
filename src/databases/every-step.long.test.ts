/**
 * Injects a fault at every step of each call of a participant. The faults are `close()`, an abort signal, a lost
 * connection, and a server that stops responding.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry, isRetryable } from '../std/async/retry.ts'
import { injectAtEveryStep, type CallResult, type Fault, type Subject } from '../../test/support/every-step.ts'
import { everyPair } from '../../test/support/every-pair.ts'
import { type Engine, engines, newGid, titleOf } from '../../test/support/databases/engines.ts'
import type { Branch, Participant } from './participant-contract.ts'
import { sqliteTransactions } from './sqlite/transactions.ts'

interface Fixture {
  readonly participant: Participant
  /** A second participant on the same database. It connects directly, so the injected faults do not affect it. */
  readonly witness: Participant
  readonly limitMs: number
}

interface Scenario {
  readonly name: string
  readonly faults: readonly Fault[]
  readonly needsServer?: boolean
  setUp(fixture: Fixture): Promise<Omit<Subject, 'close'>>
}

const serverFaults: readonly Fault[] = ['cut', 'silence', 'silence-and-close']
const withRetry = <T>(call: () => Promise<T>): Promise<T> =>
  retry(call, { shouldRetry: isRetryable, signal: AbortSignal.timeout(30_000), baseMs: 10, maxMs: 200 })
const hasRow = async ({ reader }: Participant, id: string): Promise<boolean> => (await reader.selectIn('item', 'id', [id])).length > 0
const isUnknown = (ending: CallResult): boolean =>
  ending.status === 'rejected' && HeadraceError.is(ending.reason) && ending.reason.code === 'transaction-unknown'

/**
 * Builds a scenario that inserts a row with a one-phase commit. The commit marker, the row and the result that the
 * caller received must agree. If `abortsItself` is true, the signal triggers `branch.abort()` instead of being passed
 * to `begin`.
 */
function committing({ participant, witness, limitMs }: Fixture, abortsItself = false): Omit<Subject, 'close'> {
  const gids: string[] = []
  return {
    async call(signal) {
      const gid = newGid()
      gids.push(gid)
      const epochs = [{ deployment: gid, partition: 0, epoch: 1 }]
      const branch = await participant.begin({ gid, statementTimeoutMs: limitMs, epochs, ...(abortsItself ? {} : { signal }) })
      if (abortsItself) signal.addEventListener('abort', () => detach(branch.abort()))
      await writing(branch, () => branch.commit())
    },
    async check(ending) {
      const gid = gids[0] as string
      const isCommitted = (await withRetry(() => witness.settle(gid))) === 'committed'
      expect(await hasRow(witness, gid)).toBe(isCommitted)
      if (!isUnknown(ending)) expect(isCommitted).toBe(ending.status === 'fulfilled')
    },
  }
}

/**
 * Builds a scenario that inserts a row with a two-phase commit. Another participant must be able to commit every branch
 * that was prepared, and to roll back every other branch.
 */
function preparing({ participant, witness, limitMs }: Fixture, abortsItself = false): Omit<Subject, 'close'> {
  const voted = new Map<string, boolean>()
  return {
    async call(signal) {
      const gid = newGid()
      voted.set(gid, false)
      const branch = await participant.begin({ gid, statementTimeoutMs: limitMs, ...(abortsItself ? {} : { signal }) })
      if (abortsItself) signal.addEventListener('abort', () => detach(branch.abort()))
      await writing(branch, () => branch.prepare())
      voted.set(gid, true)
      await participant.commitPrepared(gid)
    },
    async check() {
      for (const [gid, isPrepared] of voted) {
        await withRetry(() => (isPrepared ? witness.commitPrepared(gid) : witness.rollbackPrepared(gid)))
        expect(await hasRow(witness, gid)).toBe(isPrepared)
      }
    },
  }
}

async function writing(branch: Branch, end: () => Promise<void>): Promise<void> {
  try {
    await branch.database.insertMany('item', [{ id: branch.gid }])
    await end()
  } finally {
    await branch.abort()
  }
}

/**
 * Runs one transaction to open the connection and load the table definition, so that faults are injected only into the
 * steps of the call under test.
 */
async function warm(fixture: Fixture): Promise<Fixture> {
  await committing(fixture).call(new AbortController().signal)
  return fixture
}

const scenarios: readonly Scenario[] = [
  { name: 'its first transaction', faults: ['close', 'abort', ...serverFaults], setUp: async (fixture) => committing(fixture) },
  { name: 'a commit that is aborted', faults: ['abort'], setUp: async (fixture) => committing(await warm(fixture), true) },
  {
    name: 'two phases',
    faults: ['close', 'abort', ...serverFaults],
    needsServer: true,
    setUp: async (fixture) => preparing(await warm(fixture)),
  },
  {
    name: 'a prepare that is aborted',
    faults: ['abort'],
    needsServer: true,
    setUp: async (fixture) => preparing(await warm(fixture), true),
  },
  {
    name: 'a read',
    faults: ['close', ...serverFaults],
    setUp: async ({ participant }) => ({ call: () => hasRow(participant, 'none') }),
  },
  {
    name: 'the calls of recovery',
    faults: ['close', ...serverFaults],
    async setUp({ participant }) {
      const gid = newGid()
      await participant.marker(gid)
      return {
        async call() {
          await participant.raiseEpochs([{ deployment: gid, partition: 0, epoch: 1 }])
          await participant.decideAbort(gid, ['shop'])
          await participant.rollbackPrepared(gid)
        },
      }
    },
  },
  // The 'silence' fault is left out, because a migration waits ten minutes for a server that does not respond.
  {
    name: 'a migration',
    faults: ['close', 'cut', 'silence-and-close'],
    setUp: async ({ participant }) => ({ call: () => participant.migrate() }),
  },
]

const cases = engines.flatMap((engine) =>
  scenarios
    .filter(({ needsServer = false }) => engine.hasServer || !needsServer)
    .flatMap((scenario) =>
      scenario.faults.filter((fault) => engine.hasServer || !serverFaults.includes(fault)).map((fault) => ({ engine, scenario, fault })),
    ),
)

async function injectFault(engine: Engine, scenario: Scenario, fault: Fault): Promise<void> {
  const database = await engine.createDatabase()
  const witness = await database.open()
  const limitMs = fault === 'silence' ? 1_500 : 20_000
  const open = async (port: number): Promise<Subject> => {
    const participant = await database.open({ port, limitMs })
    return { ...(await scenario.setUp({ participant, witness, limitMs })), close: () => participant.close() }
  }
  await injectAtEveryStep(fault, { ...(database.port === undefined ? {} : { port: database.port }), open })
}

for (const { engine, scenario, fault } of everyPair(cases, ({ engine, scenario, fault }) => [engine.name, scenario.name, fault]))
  it.skipIf(engine.skipReason !== null)(
    titleOf(engine, `${scenario.name} survives '${fault}' at every step`),
    () => injectFault(engine, scenario, fault),
    600_000,
  )

it("transactions on the user's SQLite file survive close() at every step, and leave the file unlocked", async () => {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-transactions-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const options = { file: join(folder, 'shop.sqlite'), schema: 'create table if not exists item (id text primary key)' }
  const witness = sqliteTransactions(options)
  onTestFinished(() => witness.close())
  const open = (): Subject => {
    const { transact, close } = sqliteTransactions(options)
    const id = newGid()
    return {
      call: () =>
        Promise.all([transact((database) => database.sql`select 1`), transact((database) => database.insertMany('item', [{ id }]))]),
      close: async () => close(),
      async check({ status }) {
        const rows = await witness.transact((database) => database.selectIn('item', 'id', [id]))
        expect(rows.length).toBe(status === 'fulfilled' ? 1 : 0)
      },
    }
  }
  await injectAtEveryStep('close', { open })
})
