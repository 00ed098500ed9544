/** What every engine promises of an outbox is in `outbox-conformance.ts`; here are engines that answer as a test needs it. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it, vi } from 'vitest'
import { afterTest, temporaryFolder } from '../../test/support/apps.ts'
import { sqliteTransactions } from '../databases/sqlite/transactions.ts'
import { pause } from '../std/backoff.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Appended, NewMessage, QueueEngine } from './contract.ts'
import type { Transact } from './inbox.ts'
import { addToOutbox, type OutboxRelay, outboxSchema, startOutboxRelay } from './outbox.ts'

/** An outbox with a message for each of these topics. */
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

it('sets aside what no engine can take: a name that no topic can have, and headers that are none', async () => {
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

it('publishes nothing again when its rows cannot be deleted at first', async () => {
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

it('repeats no neighbours without end beside a message that makes each append fail', async () => {
  const calls: string[][] = []
  relayOf(await outboxOf(['t', 't', 't']), async (_topic, bodies) => {
    calls.push(bodies)
    if (bodies.includes('1')) throw new HeadraceError('topic-unknown')
    return bodies.map(() => 'kept')
  })
  await expect.poll(() => calls.slice(0, 4), quickly).toEqual([['0', '1', '2'], ['0'], ['1', '2'], ['1']])
})

it('reaches a topic behind so many full ones that the pause of one is always over', async () => {
  const transact = await outboxOf([...Array.from({ length: 20 }, (_, n) => `full${n}`), 'free'])
  // Each append lasts longer than any pause.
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

it('tries a topic again whose pause ends while the relay reads', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-held-'))
  const shop = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const answers: Appended[] = ['full', 'kept']
  const engine = { open: async () => ({ partitions: 1, append: async () => answers.splice(0, 1) }) } as unknown as QueueEngine
  // Slower than the first pause of a topic.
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

it('takes over from a relay that died while its clock was far ahead', async () => {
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

it('goes on with other topics while one refuses every append, and tells of that once', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-broken-'))
  const { transact, close } = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const open = async (name: string): Promise<unknown> => ({
    partitions: 1,
    append: async () => (name === 'deleted' ? Promise.reject(new HeadraceError('topic-unknown')) : ['kept']),
  })
  const messages = ['deleted', 'deleted', 'payments'].map((topic) => ({ topic, message: 1 }))
  await transact((database) => addToOutbox(database, messages))
  const told: string[] = []
  const relay = startOutboxRelay({ engine: { open } as QueueEngine, transact, batch: 1, onError: ({ code }) => told.push(code) })
  try {
    await expect.poll(() => relay.published, { interval: 5 }).toBe(1)
    expect(told).toEqual(['topic-unknown'])
  } finally {
    await relay.close()
    close()
    rmSync(directory, { recursive: true })
  }
})
