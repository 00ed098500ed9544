/** What every engine promises of an outbox is in `outbox-conformance.ts`; here are engines that answer as a test needs it. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, it } from 'vitest'
import { sqliteTransactions } from '../databases/sqlite/transactions.ts'
import { pause } from '../std/backoff.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Appended, NewMessage, QueueEngine } from './contract.ts'
import type { Transact } from './inbox.ts'
import { addToOutbox, outboxSchema, startOutboxRelay } from './outbox.ts'

it('goes on without a message that the engine refuses, and keeps the order of its key for when it does not', async () => {
  const directory = mkdtempSync(join(tmpdir(), 'headrace-test-refused-'))
  const { transact, close } = sqliteTransactions({ file: join(directory, 'shop.sqlite'), schema: outboxSchema.sqlite })
  const published: unknown[] = []
  let refuses = true
  const engine = {
    open: async () => ({
      partitions: 4,
      async append(messages: readonly NewMessage[]): Promise<Appended[]> {
        const id = refuses ? messages.find(({ body }) => body.includes('large'))?.id : undefined
        if (id !== undefined) throw new HeadraceError('message-too-large', 'It is too large.', { details: { id } })
        published.push(...messages.map(({ body }) => JSON.parse(body) as unknown))
        return messages.map(() => 'kept')
      },
    }),
  } as unknown as QueueEngine
  const told: string[] = []
  const relayed = async (count: number): Promise<void> => {
    const relay = startOutboxRelay({ engine, transact, onError: ({ code }) => told.push(code) })
    await expect.poll(() => relay.published).toBe(count)
    await relay.close()
  }
  try {
    const messages = [
      ['a 1', 'a'],
      ['large a 2', 'a'],
      ['a 3', 'a'],
      ['b 1', 'b'],
      ['large', ''],
      ['any', ''],
    ] as const
    await transact((database) =>
      addToOutbox(
        database,
        messages.map(([message, key]) => ({ topic: 't', message, key })),
      ),
    )
    await relayed(3)
    expect(published.splice(0)).toEqual(['a 1', 'b 1', 'any'])
    expect(told).toEqual(['message-too-large', 'message-too-large'])
    refuses = false
    await relayed(3)
    expect(published).toEqual(['large a 2', 'a 3', 'large'])
  } finally {
    close()
    rmSync(directory, { recursive: true })
  }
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
