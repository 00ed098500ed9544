import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, it, onTestFinished, vi } from 'vitest'
import { captureWarnings } from '../../../../test/support/warnings.ts'
import { addToOutbox, inboxSchema, outboxSchema, startOutboxRelay } from '../index.ts'
import { inboxConformance } from '../../../../test/support/queue/inbox-conformance.ts'
import { sqliteQueue } from './engine.ts'
import type { Database, Row, SqlValue } from '../../../databases/contract.ts'
import { type SqliteTransactions, sqliteTransactions } from '../../../databases/sqlite/transactions.ts'

const directory = mkdtempSync(join(tmpdir(), 'headrace-test-inbox-'))
const file = join(directory, 'data.sqlite')
const schema = `create table if not exists ledger (id text primary key not null, n integer not null) strict; ${inboxSchema.sqlite} ${outboxSchema.sqlite}`
const opened: SqliteTransactions[] = []
const open = (): SqliteTransactions => {
  const transactions = sqliteTransactions({ file, schema })
  opened.push(transactions)
  return transactions
}
afterAll(() => {
  for (const each of opened) each.close()
  rmSync(directory, { recursive: true })
})

inboxConformance({ describe, it }, 'sqlite', {
  engine: 'sqlite',
  concurrent: false,
  transact: () => open().transact,
  queue: async () => sqliteQueue({ file: join(directory, 'queue.sqlite') }),
})

describe('the outbox relay', () => {
  it('queries the next messages of all topics after the previous batch is published, without excluding any topic', async () => {
    const { transact } = open()
    const engine = sqliteQueue({ file: join(directory, 'relayed.sqlite') })
    const topics = ['one', 'two']
    for (const name of topics) await engine.declare({ name, partitions: 1, groups: ['g'], messagesMax: 1_000 })
    const messages = Array.from({ length: 400 }, (_, message) => ({ topic: topics[message % 2] as string, message, key: 'k' }))
    await transact((database) => addToOutbox(database, messages))
    const queries: (readonly SqlValue[])[] = []
    // With fake timers, the relay never considers a topic slow, even on a slow machine.
    vi.useFakeTimers({ toFake: ['setTimeout'] })
    onTestFinished(() => void vi.useRealTimers())
    const relay = startOutboxRelay({
      engine,
      batch: 10,
      transact: (run) =>
        transact((database) => {
          const sql = <T extends Row>(statement: TemplateStringsArray, ...values: SqlValue[]): Promise<T[]> => {
            queries.push(values)
            return database.sql<T>(statement, ...values)
          }
          return run(Object.create(database, { sql: { value: sql } }) as Database)
        }),
    })
    await expect.poll(() => relay.published, { interval: 1 }).toBe(400)
    // A query that excludes topics is expensive, because it has to scan every message of the excluded topics.
    expect(queries.length).toBeGreaterThanOrEqual(40)
    expect(queries.filter(([, ...passedOver]) => passedOver.length > 0)).toEqual([])
    await relay.close()
    await engine.close()
  })
})

describe('an outbox relay whose `onError` callback throws', () => {
  it('emits a warning and continues to publish', async () => {
    const { transact } = open()
    const engine = sqliteQueue({ file: join(directory, 'told.sqlite') })
    await transact((database) => addToOutbox(database, [{ topic: 'later', message: 1, key: 'k' }]))
    const warnings = captureWarnings(/onError/)
    let errorCount = 0
    const onError = (): never => {
      errorCount += 1
      throw new Error('the log is full')
    }
    const relay = startOutboxRelay({ engine, transact, onError })
    await expect.poll(() => errorCount, { interval: 1 }).toBe(1)
    await engine.declare({ name: 'later', partitions: 1, groups: ['g'], messagesMax: 10 })
    await expect.poll(() => relay.published, { interval: 1 }).toBe(1)
    expect(warnings).toEqual(['onError of a queue failed: the log is full'])
    await relay.close()
    await engine.close()
  })
})

describe('transactions on a SQLite file', () => {
  it('roll back after a failed statement even if its error was caught, and reject later calls', async () => {
    const { transact } = open()
    let leakedDatabase: Parameters<Parameters<typeof transact>[0]>[0] | null = null
    await expect(
      transact(async (database) => {
        leakedDatabase = database
        await database.insertMany('ledger', [{ id: 'caught', n: 1 }])
        await database.insertMany('nowhere', [{ id: 1 }]).catch(() => {})
      }),
    ).rejects.toMatchObject({ code: 'sql-failed' })
    expect(await transact((database) => database.selectIn('ledger', 'id', ['caught']))).toEqual([])
    await expect((leakedDatabase as never as { sql: (text: readonly string[]) => Promise<unknown> }).sql`select 1`).rejects.toMatchObject({
      code: 'transaction-closed',
    })
  })
})
