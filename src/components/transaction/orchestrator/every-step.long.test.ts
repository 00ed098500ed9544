/**
 * Injects a fault at every step of a saga, from start to finish. The next process must finish the saga, and the saga
 * log must not lose any write that it acknowledged.
 */
import { expect, test } from 'vitest'
import { z } from 'zod'
import { type Engine, isServer, newFile, faultCases, serverDatabase, skipSuffix } from '../../../../test/support/faulty-databases.ts'
import { memorySagaLog, MemorySagaStore } from '../../../entries/memory.ts'
import { sqliteSagaLog } from '../../../entries/sqlite.ts'
import { injectAtEveryStep, type Scenario, type Fault } from '../../../../test/support/every-step.ts'
import { everyPair } from '../../../../test/support/every-pair.ts'
import { defineSaga } from '../saga/saga.ts'
import type { SagaLog } from './log-contract.ts'
import { createOrchestrator } from './orchestrator.ts'
import { participantSagaLog } from './sql-saga-log.ts'
import { mysqlSagaSql, postgresSagaSql } from './tables.ts'

interface Logs {
  readonly port?: number
  /** Opens a saga log. The log connects through the proxy on `port`, or directly to its server if `port` is omitted. */
  open(port?: number): Promise<{ readonly log: SagaLog; close(): Promise<void> }>
}

async function logsOn(engine: Engine): Promise<Logs> {
  if (!isServer(engine)) {
    const [store, file] = [new MemorySagaStore(), newFile()]
    return {
      async open() {
        const log = engine === 'memory' ? memorySagaLog({ store }) : sqliteSagaLog({ file })
        return { log, close: () => log.close() }
      },
    }
  }
  const database = await serverDatabase(engine, 'sagas', engine === 'postgres' ? postgresSagaSql : mysqlSagaSql)
  return {
    port: database.port,
    async open(port) {
      const participant = await database.handle(port).connect()
      const log = participantSagaLog(participant, port === undefined ? {} : { statementTimeoutMs: 2_000, settleWaitMs: 200 })
      return { log, close: () => log.close().then(() => participant.close()) }
    },
  }
}

async function withDirectLog(logs: Logs, inspect: (log: SagaLog) => Promise<void>): Promise<void> {
  const { log, close } = await logs.open()
  try {
    await inspect(log)
  } finally {
    await close()
  }
}

const scenes: Record<'orchestrator' | 'log', (logs: Logs, fault: Fault) => Scenario['open']> = {
  orchestrator(logs, fault) {
    const charged = new Set<string>()
    const saga = defineSaga('pay', {
      input: z.null(),
      steps: (steps) => steps.step('charge', { do: ({ id }) => void charged.add(id), undo: ({ id }) => void charged.delete(id) }),
    })
    const options = { deployment: 'test', runs: [saga], node: 'one', closeTimeoutMs: 0, logRetryMaxMs: 100 }
    let count = 0
    return async (port) => {
      const { log, close } = await logs.open(port)
      const orchestrator = createOrchestrator({ ...options, log })
      const first = `run-${count + 1}`
      return {
        async call(signal) {
          const run = await orchestrator.start(saga, `run-${++count}`, null)
          // Skip the wait if the server stops responding. `wait` has no timeout, so it would block until the saga log is available again.
          if (fault !== 'silence') await run.wait({ signal })
        },
        close: () => orchestrator.close().then(close),
        check: (ending) =>
          withDirectLog(logs, async (log) => {
            await using next = createOrchestrator({ ...options, log, pollMs: 10 })
            const isThere = (await next.get(first)) !== null
            if (ending.status === 'fulfilled') expect(isThere).toBe(true)
            if (!isThere) return
            expect(await next.wait(saga, first, { signal: AbortSignal.timeout(30_000) })).toMatchObject({ status: 'completed' })
            expect(charged.has(first)).toBe(true)
          }),
      }
    }
  },

  log(logs) {
    let count = 0
    return async (port) => {
      const { log, close } = await logs.open(port)
      const first = `run-${count + 1}`
      return {
        async call() {
          const id = `run-${++count}`
          await log.start({ id, name: 'saga/pay', gid: 'test_1', input: 'null', owner: 'me' })
          await log.append({ id, epoch: 1, after: 0, records: ['1', '2'] })
        },
        close,
        check: (ending) =>
          withDirectLog(logs, async (log) => {
            expect(ending.status === 'fulfilled' ? [2] : [0, 2]).toContain((await log.records(first)).length)
          }),
      }
    }
  },
}

const cases = faultCases.flatMap((faultCase) =>
  (['orchestrator', 'log'] as const)
    .filter((subject) => !(subject === 'log' && faultCase.fault === 'abort'))
    .map((subject) => ({ ...faultCase, subject })),
)
for (const { engine, fault, subject } of everyPair(cases, Object.values)) {
  const name = `the ${subject} of sagas survives '${fault}' at every step, on ${engine}${skipSuffix(engine)}`
  test.skipIf(skipSuffix(engine) !== '')(name, { timeout: 900_000 }, async () => {
    const logs = await logsOn(engine)
    await injectAtEveryStep(fault, { ...(logs.port === undefined ? {} : { port: logs.port }), open: scenes[subject](logs, fault) })
  })
}
