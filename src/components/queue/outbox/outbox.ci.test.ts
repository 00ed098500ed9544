/**
 * Tests the outbox relay against fake queue engines with scripted responses. The outbox tests that every real engine
 * must pass are in `test/support/queue/outbox-conformance.ts`.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { afterTest, temporaryFolder } from '../../../../test/support/apps.ts'
import type { LogEngine, LogWriter } from '../../log/contract.ts'
import { sqliteTransactions } from '../../../databases/sqlite/transactions.ts'
import { pause } from '../../../std/async/backoff.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { Appended, NewMessage, QueueEngine } from '../contract.ts'
import type { Transact } from './inbox.ts'
import { addToOutbox, type OutboxRelay, outboxSchema, startOutboxRelay } from './outbox.ts'
import { partitionOf } from '../partition.ts'

/** Creates an outbox that contains one message for each of the given topics. */
async function outboxOf(topics: readonly string[]): Promise<Transact> {
  const { transact, close } = sqliteTransactions({ file: join(temporaryFolder(), 'shop.sqlite'), schema: outboxSchema.sqlite })
  afterTest(close)
  await transact((database) =>
    addToOutbox(
      database,
      topics.map((topic, message) => ({ topic, message })),
    ),
  )
  return transact
}

function relayOf(transact: Transact, append: (topic: string, bodies: string[]) => Promise<Appended[]>, batch = 500): OutboxRelay {
  const open = async (name: string): Promise<unknown> => ({
    partitions: 1,
    append: (messages: readonly NewMessage[]) =>
      append(
        name,
        messages.map(({ body }) => body),
      ),
  })
  const relay = startOutboxRelay({ engine: { open } as QueueEngine, transact, batch, onError: () => {} })
  afterTest(() => relay.close())
  return relay
}

const quickly = { interval: 5, timeout: 20_000 }

it('dead-letters messages with an invalid topic name or malformed headers', async () => {
  const transact = await outboxOf(['Not Valid', 't', 't', 't'])
  await transact((database) =>
    database.updateMany(
      'message_outbox',
      'n',
      ['{', 'null'].map((headers, index) => ({ n: index + 2, headers })),
    ),
  )
  const relay = relayOf(transact, async () => ['kept'])
  await expect
    .poll(async () => (await relay.deadLetters()).map(({ code }) => code), quickly)
    .toEqual(['topic-invalid', 'message-invalid', 'message-invalid'])
  expect(relay.published).toBe(1)
  expect(await relay.deadLetters({ after: 1, limit: 1 })).toMatchObject([{ position: 2 }])
  await expect(relay.deadLetters({ limit: 0 })).rejects.toMatchObject({ code: 'option-invalid' })
})

it('does not republish a message when deleting its outbox row fails at first', async () => {
  const transact = await outboxOf(['t'])
  let [appends, failures] = [0, 0]
  const failing: Transact = (run) => (appends > 0 && failures++ < 2 ? Promise.reject(new Error('away')) : transact(run))
  const relay = relayOf(failing, async () => {
    appends += 1
    return ['kept']
  })
  await expect.poll(() => relay.published, quickly).toBe(1)
  expect(appends).toBe(1)
})

it('continues with other topics while deleting the outbox rows of one topic is blocked', async () => {
  const transact = await outboxOf(['locked', 'free'])
  const unlocked = Promise.withResolvers<void>()
  let isLocked = false
  const locking: Transact = (run) => {
    if (!isLocked) return transact(run)
    isLocked = false
    return unlocked.promise.then(() => transact(run))
  }
  const append = async (topic: string): Promise<Appended[]> => {
    isLocked = topic === 'locked'
    return ['kept']
  }
  const relay = relayOf(locking, append, 1)
  await expect
    .poll(() => relay.published, quickly)
    .toBe(1)
    .finally(() => unlocked.resolve())
  await expect.poll(() => relay.published, quickly).toBe(2)
})

it('appends messages of increasing size in a single call', async () => {
  const transact = await outboxOf([])
  const messages = [2_000, 3_000, 9_000].map((length) => ({ topic: 't', message: 'x'.repeat(length) }))
  await transact((database) => addToOutbox(database, messages))
  const calls: number[] = []
  relayOf(transact, async (_topic, bodies) => {
    calls.push(bodies.length)
    return bodies.map(() => 'kept')
  })
  await expect.poll(() => calls, quickly).toEqual([3])
})

it('continues with other partitions when one partition is full, and sends no later message to the full one', async () => {
  const transact = await outboxOf([])
  const [full, free] = [0, 1].map((partition) => [...'abcdefgh'].find((key) => partitionOf(key, 2) === partition) ?? '')
  const messages = [...Array.from({ length: 1_001 }, () => full), free].map((key = '', message) => ({ topic: 't', key, message }))
  await transact((database) => addToOutbox(database, messages))
  const attempted = new Set<string>()
  const append = async (call: readonly NewMessage[]): Promise<Appended[]> => {
    for (const { body } of call) attempted.add(body)
    return call.map(({ partition }) => (partition === 0 ? 'full' : 'kept'))
  }
  const engine = { open: async () => ({ partitions: 2, append }) } as unknown as QueueEngine
  await using relay = startOutboxRelay({ engine, transact, batch: 2_000 })
  await expect.poll(() => relay.published, quickly).toBe(1)
  expect(attempted.has('1000')).toBe(false)
})

it('starts no further append for the rows that it has read once its lease may have expired', async () => {
  const transact = await outboxOf(['t', 't'])
  let aheadMs = 0
  const now = performance.now.bind(performance)
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + aheadMs)
  afterTest(() => clock.mockRestore())
  const calls: string[][] = []
  const relay = relayOf(transact, async (_topic, bodies) => {
    if (calls.push(bodies) > 1) return ['kept']
    aheadMs = 10_000
    await transact((database) => database.updateMany('message_outbox_owner', 'scope', [{ scope: 'relay', owner: 'another' }]))
    const [row] = await transact((database) => database.selectIn('message_outbox', 'n', [1]))
    throw new HeadraceError('message-too-large', 'It is too large.', { details: { id: String(row?.['id']) } })
  })
  await expect.poll(() => relay.deadLetters(), quickly).toHaveLength(1)
  expect(calls).toEqual([['0', '1']])
})

it('pauses after each read that skips a blocked topic, even while messages for other topics keep arriving', async () => {
  const transact = await outboxOf(['full', 'free'])
  let [aheadMs, appendedAt] = [0, 0]
  const now = performance.now.bind(performance)
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + aheadMs)
  afterTest(() => clock.mockRestore())
  // Advance the mocked clock, so that each transaction appears to be slow.
  const slow: Transact = (run) => {
    aheadMs += 25
    return transact(run)
  }
  let hasRested = false
  relayOf(slow, async (topic) => {
    if (topic === 'full') return ['full']
    hasRested ||= appendedAt > 0 && now() - appendedAt > 90
    appendedAt = now()
    await transact((database) => addToOutbox(database, [{ topic, message: 1 }]))
    return ['kept']
  })
  await expect.poll(() => hasRested, quickly).toBe(true)
})

it('does not resend other messages forever when one message makes every append fail', async () => {
  const calls: string[][] = []
  relayOf(await outboxOf(['t', 't', 't']), async (_topic, bodies) => {
    calls.push(bodies)
    if (bodies.includes('1')) throw new HeadraceError('topic-unknown')
    return bodies.map(() => 'kept')
  })
  await expect.poll(() => calls.slice(0, 4), quickly).toEqual([['0', '1', '2'], ['0'], ['1', '2'], ['1']])
})

it('reaches a free topic behind many full topics, even if one of the full topics is always ready for a retry', async () => {
  const transact = await outboxOf([...Array.from({ length: 20 }, (_, n) => `full${n}`), 'free'])
  // Each append advances the mocked clock by more than the longest retry delay.
  let aheadMs = 0
  const now = performance.now.bind(performance)
  const clock = vi.spyOn(performance, 'now').mockImplementation(() => now() + aheadMs)
  afterTest(() => clock.mockRestore())
  const append = async (topic: string): Promise<Appended[]> => {
    aheadMs += 2_000
    await pause(1)
    return [topic === 'free' ? 'kept' : 'full']
  }
  const relay = relayOf(transact, append, 1)
  await expect.poll(() => relay.published, quickly).toBe(1)
})

it('retries a topic whose retry delay ends while the relay is reading the outbox', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-held-'))
  const shop = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const results: Appended[] = ['full', 'kept']
  const engine = { open: async () => ({ partitions: 1, append: async () => results.splice(0, 1) }) } as unknown as QueueEngine
  // Each transaction takes longer than the first retry delay of a topic.
  const transact: Transact = (run) => pause(30).then(() => shop.transact(run))
  await shop.transact((database) => addToOutbox(database, [{ topic: 't', message: 1 }]))
  const relay = startOutboxRelay({ engine, transact, pollMs: 60_000 })
  try {
    await expect.poll(() => relay.published, { interval: 5, timeout: 20_000 }).toBe(1)
  } finally {
    await relay.close()
    shop.close()
    rmSync(directory, { recursive: true })
  }
})

it('takes over from a relay that crashed while its clock was far ahead', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-ahead-'))
  const { transact, close } = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const engine = { open: async () => ({ partitions: 1, append: async () => ['kept'] }) } as unknown as QueueEngine
  await transact(async (database) => {
    await database.insertMany('message_outbox_owner', [{ scope: 'relay', owner: 'dead', until_ms: Date.now() + 3_600_000 }])
    await addToOutbox(database, [{ topic: 't', message: 1 }])
  })
  const relay = startOutboxRelay({ engine, transact, leaseTtlMs: 100 })
  try {
    await expect.poll(() => relay.published, { interval: 5, timeout: 20_000 }).toBe(1)
  } finally {
    await relay.close()
    close()
    rmSync(directory, { recursive: true })
  }
})

it('continues with other topics while one topic refuses every append, and reports the error once', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-broken-'))
  const { transact, close } = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const open = async (name: string): Promise<unknown> => ({
    partitions: 1,
    append: async () => (name === 'deleted' ? Promise.reject(new HeadraceError('topic-unknown')) : ['kept']),
  })
  const messages = ['deleted', 'deleted', 'payments'].map((topic) => ({ topic, message: 1 }))
  await transact((database) => addToOutbox(database, messages))
  const errorCodes: string[] = []
  const relay = startOutboxRelay({ engine: { open } as QueueEngine, transact, batch: 1, onError: ({ code }) => errorCodes.push(code) })
  try {
    await expect.poll(() => relay.published, { interval: 5 }).toBe(1)
    expect(errorCodes).toEqual(['topic-unknown'])
  } finally {
    await relay.close()
    close()
    rmSync(directory, { recursive: true })
  }
})

const logOf = (writer: Partial<LogWriter>): LogEngine =>
  ({ kind: 'log', writer: async () => ({ receipt: null, close: async () => {}, ...writer }) }) as unknown as LogEngine

it('refuses a URL in place of an engine, and a name that Kafka would refuse', async () => {
  const transact = await outboxOf([])
  expect(() => startOutboxRelay({ engine: 'kafka://broker' as never, transact })).toThrow(/needs an engine, such as/)
  expect(() => startOutboxRelay({ engine: logOf({}), transact, name: 'my shop' })).toThrow(/name of startOutboxRelay/)
})

it('closes while a log does not confirm a page, and keeps the messages', async () => {
  const transact = await outboxOf(['t'])
  const page = Promise.withResolvers<void>()
  const publish = vi.fn(() => page.promise)
  const engine = logOf({ publish, close: async () => page.reject(new HeadraceError('queue-closed')) })
  const relay = startOutboxRelay({ engine, transact, leaseTtlMs: 100 })
  await expect.poll(() => publish, quickly).toHaveBeenCalled()
  await relay.close()
  expect(await transact((database) => database.sql`select refused from message_outbox`)).toEqual([{ refused: null }])
})

it.each([
  [1, [1, 1, 1]],
  [60, [2, 1]],
])('publishes pages within a limit of %i bytes that the writer of a log sets', async (pageBytesMax, expected) => {
  const publish = vi.fn<LogWriter['publish']>(async () => {})
  await using relay = startOutboxRelay({ engine: logOf({ pageBytesMax, publish }), transact: await outboxOf(['t', 't', 't']) })
  await expect.poll(() => relay.published, quickly).toBe(3)
  expect(publish.mock.calls.map(([events]) => events.length)).toEqual(expected)
})
