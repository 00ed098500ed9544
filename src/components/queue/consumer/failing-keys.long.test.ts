/**
 * Consumes many messages with many keys, of which one key in a hundred fails. Every message of such a key fails a few
 * attempts, and some of these messages fail permanently. The consumer is replaced halfway through.
 *
 *   QUEUE_MESSAGES=1000000 HEADRACE_SEED=7 npx vitest run src/components/queue/consumer/failing-keys.long.test.ts
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, describe, expect, it } from 'vitest'
import { postgresQueue } from '../postgres/engine.ts'
import { rabbitmqQueue } from '../../../entries/rabbitmq.ts'
import { sqliteQueue } from '../sqlite/engine.ts'
import { createQueue, type Delivery, type Queue } from '../index.ts'
import { createRandom } from '../../../std/random.ts'
import { newDatabase, newVirtualHost } from '../../../../test/support/shared-servers.ts'
import { testSeed as seed } from '../../../../test/support/random-seed.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'

const again = `HEADRACE_SEED=${seed} npx vitest run src/components/queue/consumer/failing-keys.long.test.ts`
const keys = 1_000
/** One key in this many keys is a failing key. */
const failingEvery = 100
const retries = 3
const directory = mkdtempSync(join(tmpdir(), 'headrace-test-failing-keys-'))
afterAll(() => rmSync(directory, { recursive: true }))

interface Site {
  readonly missing: string | null
  readonly messages: number
  queue(): Promise<Queue>
}

const limits = { inFlightMax: 100_000, onFull: 'wait', onError: () => {} } as const
const sites: Readonly<Record<string, Site>> = {
  'a SQLite file': {
    missing: null,
    messages: 10_000,
    queue: async () => createQueue({ ...limits, engine: sqliteQueue({ file: join(directory, 'queue.sqlite') }) }),
  },
  'PostgreSQL': {
    missing: serverMissing('postgres'),
    messages: 10_000,
    queue: async () => createQueue({ ...limits, engine: postgresQueue({ url: await newDatabase('postgres') }) }),
  },
  'RabbitMQ': {
    missing: serverMissing('rabbitmq'),
    messages: 10_000,
    // The prefetch is small enough that the messages of one failing key would fill it, if that key blocked the other keys.
    queue: async () => createQueue({ ...limits, engine: rabbitmqQueue({ url: await newVirtualHost(), prefetch: 800 }) }),
  },
}

const fails = (key: number): boolean => key % failingEvery === 0
/** Returns how many attempts of a message fail. If the number exceeds `retries`, the message becomes a dead letter. */
const failuresOf = (key: number, n: number): number => (fails(key) ? 1 + ((key / failingEvery + n) % (retries + 1)) : 0)

for (const [name, site] of Object.entries(sites)) {
  describe.skipIf(site.missing !== null)(`failing keys in a queue on ${name}${site.missing === null ? '' : ` (${site.missing})`}`, () => {
    it('cause no lost, duplicate or reordered message on any key, even when the consumer is replaced', async () => {
      const total = Number(process.env['QUEUE_MESSAGES'] ?? site.messages)
      const random = createRandom(seed)
      const queue = await site.queue()
      try {
        const topic = await queue.declare('many', { partitions: 4 })
        const sent = new Array<number>(keys).fill(0)
        const publish = async (): Promise<void> => {
          for (let done = 0; done < total;) {
            const count = Math.min(20_000, total - done)
            await Promise.all(
              Array.from({ length: count }, () => {
                const key = random.between(0, keys - 1)
                const n = sent[key] as number
                sent[key] = n + 1
                return queue.producer.publish('many', n, { key: `k${key}`, id: `${key}-${n}` })
              }),
            )
            done += count
          }
        }
        await publish()
        const next = new Array<number>(keys).fill(0)
        const broken: string[] = []
        let first = 0
        let repeated = 0
        let reached = (): void => {}
        const handler = ({ id, key, value, attempt }: Delivery<number>): void => {
          const number = Number(key.slice(1))
          const expected = next[number] as number
          // A consumer that was closed may leave handled messages to be redelivered to the next consumer. Count such duplicates,
          // but do not treat them as an ordering error.
          if (value < expected) {
            repeated += 1
            return
          }
          if (value > expected) broken.push(`${id} came where ${number}-${expected} was to come`)
          const failures = failuresOf(number, value)
          // A message counts as finished when it succeeds, or when its last attempt fails.
          if (attempt > Math.min(failures, retries)) {
            next[number] = value + 1
            first += 1
            if (first === Math.floor(total / 2) || first === total) reached()
          }
          if (attempt <= failures) throw new Error('this key fails')
        }
        const consume = (): ReturnType<Queue['consumer']['run']> =>
          queue.consumer.run<number>('many', handler, { retries, retryBaseMs: 10, retryMaxMs: 40, shareEveryMs: 20, concurrency: 16 })
        for (const until of [Math.floor(total / 2), total]) {
          const there = new Promise<void>((resolve) => {
            reached = resolve
          })
          const consumption = await consume()
          await there
          if (until === total)
            await expect.poll(async () => (await topic.counts()).reduce((sum, { depth }) => sum + depth, 0), { timeout: 60_000 }).toBe(0)
          await consumption.close()
        }
        expect(broken.slice(0, 5), again).toEqual([])
        expect(next, again).toEqual(sent)
        const expectedDead = sent.flatMap((count, key) =>
          Array.from({ length: count }, (_, n) => n).flatMap((n) => (failuresOf(key, n) > retries ? [`${key}-${n}`] : [])),
        )
        expect(expectedDead.length).toBeGreaterThan(0)
        const deadLetters = await topic.deadLetters({ limit: 10_000 })
        expect(deadLetters.map(({ message }) => message.id).sort(), again).toEqual(expectedDead.sort())
        // Allow duplicates on RabbitMQ. The broker does not confirm acknowledgements, so the last acknowledgements of a consumer
        // may be lost.
        if (queue.engine.capabilities.expires) expect(repeated, again).toBe(0)
      } finally {
        await queue.close()
      }
    }, 300_000)
  })
}
