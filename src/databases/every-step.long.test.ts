/** The calls of a participant against close(), a signal, a lost connection and a silent server, at each of their steps. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, onTestFinished } from 'vitest'
import { sampled } from '../../test/support/sample.ts'
import { detach } from '../std/async/detach.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { insist, isPassing } from '../std/async/retry.ts'
import { atEveryStep, type Ending, type Strike, type Subject } from '../../test/support/every-step.ts'
import { type Engine, engines, newGid, titleOf } from './test-support/engines.ts'
import type { Branch, Participant } from './participant-contract.ts'
import { sqliteTransactions } from './sqlite/transactions.ts'

interface Stage {
  readonly participant: Participant
  /** Another participant of the same database, which reaches it directly. */
  readonly witness: Participant
  readonly limitMs: number
}

interface Play {
  readonly name: string
  readonly strikes: readonly Strike[]
  readonly needsServer?: boolean
  stage(stage: Stage): Promise<Omit<Subject, 'close'>>
}

const ofServer: readonly Strike[] = ['cut', 'silence', 'silence-and-close']
const patiently = <T>(call: () => Promise<T>): Promise<T> =>
  insist(call, { passes: isPassing, signal: AbortSignal.timeout(30_000), baseMs: 10, maxMs: 200 })
const hasRow = async ({ reader }: Participant, id: string): Promise<boolean> => (await reader.selectIn('item', 'id', [id])).length > 0
const isUnknown = (ending: Ending): boolean =>
  ending.status === 'rejected' && HeadraceError.is(ending.reason) && ending.reason.code === 'transaction-unknown'

/** A row in one phase. The marker, the row and what the caller was told must agree. `abortsItself`: the signal calls `abort()` instead. */
function committing({ participant, witness, limitMs }: Stage, abortsItself = false): Omit<Subject, 'close'> {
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
      const isCommitted = (await patiently(() => witness.settle(gid))) === 'committed'
      expect(await hasRow(witness, gid)).toBe(isCommitted)
      if (!isUnknown(ending)) expect(isCommitted).toBe(ending.status === 'fulfilled')
    },
  }
}

/** A row in two phases. What was prepared can be committed by anybody, and everything else can be undone. */
function preparing({ participant, witness, limitMs }: Stage, abortsItself = false): Omit<Subject, 'close'> {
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
        await patiently(() => (isPrepared ? witness.commitPrepared(gid) : witness.rollbackPrepared(gid)))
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

/** So that the steps are those of the call itself: its connection is open, and its table is known. */
async function warm(stage: Stage): Promise<Stage> {
  await committing(stage).call(new AbortController().signal)
  return stage
}

const plays: readonly Play[] = [
  { name: 'its first transaction', strikes: ['close', 'abort', ...ofServer], stage: async (stage) => committing(stage) },
  { name: 'a commit that is aborted', strikes: ['abort'], stage: async (stage) => committing(await warm(stage), true) },
  { name: 'two phases', strikes: ['close', 'abort', ...ofServer], needsServer: true, stage: async (stage) => preparing(await warm(stage)) },
  { name: 'a prepare that is aborted', strikes: ['abort'], needsServer: true, stage: async (stage) => preparing(await warm(stage), true) },
  {
    name: 'a read',
    strikes: ['close', ...ofServer],
    stage: async ({ participant }) => ({ call: () => hasRow(participant, 'none') }),
  },
  {
    name: 'the calls of recovery',
    strikes: ['close', ...ofServer],
    async stage({ participant }) {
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
  // A silent server has the ten minutes of a migration.
  {
    name: 'a migration',
    strikes: ['close', 'cut', 'silence-and-close'],
    stage: async ({ participant }) => ({ call: () => participant.migrate() }),
  },
]

const cases = engines.flatMap((engine) =>
  plays
    .filter(({ needsServer = false }) => engine.hasServer || !needsServer)
    .flatMap((play) =>
      play.strikes.filter((strike) => engine.hasServer || !ofServer.includes(strike)).map((strike) => ({ engine, play, strike })),
    ),
)

async function strikeAt(engine: Engine, play: Play, strike: Strike): Promise<void> {
  const place = await engine.place()
  const witness = await place.open()
  const limitMs = strike === 'silence' ? 1_500 : 20_000
  const open = async (port: number): Promise<Subject> => {
    const participant = await place.open({ port, limitMs })
    return { ...(await play.stage({ participant, witness, limitMs })), close: () => participant.close() }
  }
  await atEveryStep(strike, { ...(place.port === undefined ? {} : { port: place.port }), open })
}

const isSlow = ({ strike }: (typeof cases)[number]): boolean => strike === 'silence'
const quick = cases.filter((each) => !isSlow(each))

for (const { engine, play, strike } of [...sampled(quick, 4), ...sampled(cases.filter(isSlow), 1)])
  it.skipIf(engine.missing !== null)(
    titleOf(engine, `${play.name} bears '${strike}' at every step`),
    () => strikeAt(engine, play, strike),
    600_000,
  )

it('transactions on a file of the user bear close() at every step, and leave the file to others', async () => {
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
  await atEveryStep('close', { open })
})
