/** Tests the write path when commands pass through a queue. The same suite runs on SQLite, PostgreSQL and RabbitMQ. */
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import type { QueueEngine, QueueTopic } from '../../src/components/queue/contract.ts'
import { postgresQueue } from '../../src/components/queue/postgres/engine.ts'
import { rabbitmqQueue } from '../../src/entries/rabbitmq.ts'
import { sqliteQueue } from '../../src/components/queue/sqlite/engine.ts'
import { partitionOf } from '../../src/components/queue/index.ts'
import { type Server, serverMissing, startPostgres } from '../support/dev-servers/servers.ts'
import {
  afterTest,
  waitForOutcome,
  codeOf,
  collectEvents,
  type Notes,
  type NotesOptions,
  createNotesApp,
  stateOf,
  temporaryFolder,
} from '../support/apps.ts'
import { newVirtualHost } from '../support/shared-servers.ts'

const partitions = 4
const topic = 'notes.commands'

interface Place {
  engine(): QueueEngine
  stop?(): Promise<void>
  goOn?(): Promise<void>
}

const servers: Server[] = []

const places: Record<string, { readonly missing: string | null; readonly open: () => Promise<() => Place> }> = {
  sqlite: {
    missing: null,
    open: async () => () => {
      const file = join(temporaryFolder(), 'queue.sqlite')
      return { engine: () => sqliteQueue({ file }) }
    },
  },
  postgres: {
    missing: serverMissing('postgres'),
    open: async () => {
      const server = await startPostgres({ args: ['-c', 'synchronous_commit=off'] })
      servers.push(server)
      return () => ({ engine: () => postgresQueue({ url: server.url }) })
    },
  },
  rabbitmq: {
    missing: serverMissing('rabbitmq'),
    open: async () => {
      const url = await newVirtualHost()
      return () => ({ engine: () => rabbitmqQueue({ url }) })
    },
  },
}

afterAll(async () => {
  for (const server of servers) await server.stop()
})

for (const [name, { missing, open }] of Object.entries(places)) {
  describe.skipIf(missing !== null)(`the write path with a command queue in ${name}${missing === null ? '' : ` (${missing})`}`, () => {
    let place: () => Place
    beforeAll(async () => {
      place = await open()
    })

    /** Declares the command topic, and deletes the messages and dead letters that earlier tests have left in it. */
    const empty = async (): Promise<{ readonly engine: () => QueueEngine; readonly queue: QueueTopic }> => {
      const { engine } = place()
      const client = engine()
      afterTest(() => client.close())
      const queue = await client.declare({ name: topic, partitions, groups: ['apply'], messagesMax: 1_000_000 })
      await queue.purge('apply')
      for (const { letter: deadLetterId } of await queue.deadLetters({ group: 'apply', limit: 1_000 }))
        await queue.drop({ group: 'apply', letters: [deadLetterId] })
      return { engine, queue }
    }

    const start = async (engine: () => QueueEngine, options: NotesOptions = {}): Promise<Notes> => {
      const n = createNotesApp({ queuePartitions: partitions, queueLeaseTtlMs: 1_000, retryBaseMs: 5, retryMaxMs: 20, ...options })
      afterTest(() => n.app.stop())
      await n.app.start({ queue: engine() })
      return n
    }

    const foreign = (
      type: string,
      input: unknown,
      more: { id: string; key?: string; headers?: Record<string, string>; body?: string },
    ) => ({
      partition: partitionOf(more.key ?? '', partitions),
      key: more.key ?? '',
      id: more.id,
      headers: { type, ...more.headers },
      body: more.body ?? JSON.stringify(input),
      publishedAt: Date.now(),
      availableAt: null,
    })

    const acknowledged = (queue: QueueTopic): Promise<void> =>
      expect.poll(async () => (await queue.counts('apply')).reduce((sum, { depth }) => sum + depth, 0)).toBe(0)

    it('applies each command once and in order per key, and acknowledges its message', async () => {
      const { engine, queue } = await empty()
      const n = await start(engine)
      const sent = Array.from({ length: 200 }, (_, value) => ({ key: `k${value % 3}`, value }))
      const outcomes = await Promise.all(sent.map((input, index) => n.app.submit(index % 2 === 0 ? n.batch : n.run, input)))
      expect(outcomes.every(({ status }) => status === 'committed')).toBe(true)
      const effects = n.effects()
      expect(effects).toHaveLength(200)
      for (const key of ['k0', 'k1', 'k2'])
        expect(effects.filter((effect) => effect.key === key).map(({ value }) => value)).toEqual(
          sent.filter((input) => input.key === key).map(({ value }) => value),
        )
      await acknowledged(queue)
      expect((await n.app.status()).inFlight).toBe(0)
    })

    it('accepts a command once it is queued, reports it as pending, and applies it after a restart', async () => {
      const { engine, queue } = await empty()
      const first = await start(engine)
      const gate = first.hold()
      await first.gates.reached('hold')
      await Promise.all(Array.from({ length: 20 }, (_, value) => first.app.enqueue(first.run, { key: 'a', value }, { id: `r-${value}` })))
      expect(await stateOf(first.app, 'note.run', 'r-7')).toMatchObject({ state: 'pending' })
      // Unblock the owner and stop the app immediately. Commands that are not applied before the stop remain unacknowledged in the queue.
      void gate.catch(() => undefined)
      first.gates.open('hold')
      await first.app.stop()
      const before = first.effects().length
      const second = await start(engine, { dataDir: first.dataDir })
      const state = await waitForOutcome(second.app, 'note.run', 'r-19', AbortSignal.timeout(20_000))
      expect(state).toMatchObject({ status: 'committed' })
      expect(second.effects().map(({ value }) => value)).toEqual(Array.from({ length: 20 }, (_, value) => value))
      expect(before).toBeLessThanOrEqual(20)
      await acknowledged(queue)
      // An id is reported as unknown only once no command that was accepted before the restart can still be redelivered.
      await expect.poll(async () => (await stateOf(second.app, 'note.run', 'never')).state).toBe('unknown')
    })

    it('leaves commands in the queue that were not applied before a stop', async () => {
      const { engine, queue } = await empty()
      const first = await start(engine, { stopTimeoutMs: 100 })
      // This command blocks the owner until the first app stops, because its gate is never opened in that app.
      const passing = first.app.submit(first.pass, { gate: 'shut' })
      await first.gates.reached('shut')
      const sent = Array.from({ length: 10 }, (_, value) => ({ key: 'a', value }))
      const submitted = first.app.submit(first.run, { key: 'a', value: 10 }, { id: 's-10' })
      await Promise.all(sent.map((input) => first.app.enqueue(first.run, input, { id: `r-${input.value}` })))
      // Wait until the queue has delivered the commands, which then wait behind the blocked command.
      await expect.poll(async () => (await first.app.status()).inFlight).toBeGreaterThan(sent.length)
      const refused = Promise.all([codeOf(passing), codeOf(submitted)])
      await first.app.stop()
      expect(await refused).toEqual(['outcome-unknown', 'outcome-unknown'])
      const second = await start(engine, { dataDir: first.dataDir })
      second.gates.open('shut')
      await expect.poll(() => second.effects().length).toBe(11)
      await acknowledged(queue)
      expect(await queue.deadLetters({ group: 'apply', limit: 10 })).toEqual([])
    })

    it('applies commands that other programs publish, under their ids and in the partition of their key', async () => {
      const { engine, queue } = await empty()
      const n = await start(engine)
      await queue.append([
        foreign('note.run', { key: 'elsewhere', value: 1 }, { id: 'f-1' }),
        foreign('note.run', { key: 'elsewhere', value: 2 }, { id: 'f-2', headers: { id: 'own' } }),
        foreign('note.run', { key: 'a', value: 3 }, { id: 'f-3', key: 'a', body: '{ "key": "a",  "value": 3 }' }),
      ])
      const outcome = (id: string): Promise<unknown> => waitForOutcome(n.app, 'note.run', id, AbortSignal.timeout(20_000))
      await expect.poll(() => n.effects().length).toBe(3)
      expect(await outcome('f-1')).toMatchObject({ status: 'committed' })
      expect(await outcome('own')).toMatchObject({ status: 'committed' })
      // A direct submission with the same id and input counts as a duplicate of the queued command.
      expect(await n.app.submit(n.run, { key: 'a', value: 3 }, { id: 'f-3' })).toMatchObject({ status: 'committed' })
      expect(
        n
          .effects()
          .filter(({ key }) => key === 'elsewhere')
          .map(({ value }) => value),
      ).toEqual([1, 2])
      expect(n.totals()).toEqual({ elsewhere: 3, a: 3 })
      await acknowledged(queue)
    })

    it('turns invalid messages into dead letters with a reason, and continues with the next message', async () => {
      const { engine, queue } = await empty()
      const n = await start(engine)
      const notices = collectEvents('headrace:notice')
      await queue.append([
        foreign('note.run', null, { id: 'b-1', body: 'not json' }),
        foreign('note.nothing', { key: 'a', value: 1 }, { id: 'b-2' }),
        foreign('note.run', { key: 'a', value: 'text' }, { id: 'b-3' }),
        foreign('note.run', { key: 'a', value: 1 }, { id: 'b-4', headers: { tenant: 'a b' } }),
        foreign('note.run', { key: 'a', value: 1 }, { id: 'b-5', headers: { caller: 'ann' } }),
        foreign('note.run', { key: 'good', value: 1 }, { id: 'b-6' }),
      ])
      await expect.poll(() => n.effects().length).toBe(1)
      await acknowledged(queue)
      const dead = await queue.deadLetters({ group: 'apply', limit: 10 })
      expect(dead.map(({ message, reason }) => [message.id, reason.code]).sort()).toEqual([
        ['b-1', 'body-not-json'],
        ['b-2', 'command-unknown'],
        ['b-3', 'input-invalid'],
        ['b-4', 'tenant-invalid'],
        ['b-5', 'message-invalid'],
      ])
      expect(notices.filter(({ level }) => level === 'warn').length).toBeGreaterThanOrEqual(4)
    })

    it('applies the first of two different inputs with the same id, and refuses the second', async () => {
      const { engine, queue } = await empty()
      const n = await start(engine)
      await queue.append([foreign('note.run', { key: 'a', value: 1 }, { id: 'i-1', key: 'a' })])
      await expect.poll(() => n.effects().length).toBe(1)
      expect(await codeOf(n.app.submit(n.run, { key: 'a', value: 2 }, { id: 'i-1' }))).toBe('id-reused')
      await queue.append([foreign('note.run', { key: 'a', value: 3 }, { id: 'i-2', headers: { id: 'i-1' }, key: 'a' })])
      await acknowledged(queue)
      await expect.poll(async () => (await queue.deadLetters({ group: 'apply', limit: 10 })).length).toBe(1)
      expect(n.effects().map(({ value }) => value)).toEqual([1])
    })

    it('returns the outcome of a duplicate that is delivered while more commands wait than fit in memory', async () => {
      const { engine, queue } = await empty()
      const n = await start(engine, { memoryCommandsMax: 16, batchCommandsMax: 4 })
      const inputs = Array.from({ length: 40 }, (_, value) => ({ key: `k${value}`, value }))
      await queue.append(
        inputs.map((input) => foreign('note.run', input, { id: `f-${input.key}`, key: input.key, headers: { id: input.key } })),
      )
      await expect.poll(() => n.effects().length).toBe(40)
      // Block the owner, so that commands pile up. The partitions deliver concurrently, each as many commands as there is capacity for.
      const open = await n.hold()
      const repeated = inputs.map((input) => n.app.submit(n.run, input, { id: input.key }))
      await open()
      expect((await Promise.all(repeated)).every(({ status }) => status === 'committed')).toBe(true)
      await acknowledged(queue)
      expect(n.effects()).toHaveLength(40)
    })

    it('retries a failing command before later commands of its key, and acknowledges their messages meanwhile', async () => {
      const { engine, queue } = await empty()
      let broken = true
      const n = await start(engine, { does: ({ value }) => (broken && value === 1 ? 'throw' : 'accept'), retries: 1_000, retryBaseMs: 20 })
      const outcomes = Promise.all([0, 1, 2, 3].map((value) => n.app.submit(n.run, { key: 'a', value })))
      expect(await n.app.submit(n.run, { key: 'b', value: 9 })).toMatchObject({ status: 'committed' })
      await acknowledged(queue)
      expect(
        n
          .effects()
          .filter(({ key }) => key === 'a')
          .map(({ value }) => value),
      ).toEqual([0])
      broken = false
      expect((await outcomes).every(({ status }) => status === 'committed')).toBe(true)
      expect(
        n
          .effects()
          .filter(({ key }) => key === 'a')
          .map(({ value }) => value),
      ).toEqual([0, 1, 2, 3])
    })

    it("records its queue in the data directory, and starts without that queue only with queue: 'none'", async () => {
      const { engine } = await empty()
      const first = await start(engine)
      await first.app.submit(first.run, { key: 'a', value: 1 })
      await first.app.stop()
      const { dataDir } = first
      expect(await codeOf(createNotesApp({ queuePartitions: partitions, dataDir }).app.start())).toBe('queue-differs')
      const third = createNotesApp({ queuePartitions: partitions, dataDir })
      afterTest(() => third.app.stop())
      await third.app.start({ queue: 'none' })
      expect(await third.app.submit(third.run, { key: 'a', value: 2 })).toMatchObject({ status: 'committed' })
      await third.app.stop()
      const fourth = createNotesApp({ queuePartitions: partitions, dataDir })
      afterTest(() => fourth.app.stop())
      await fourth.app.start()
      expect(fourth.effects().map(({ value }) => value)).toEqual([1, 2])
    })

    it('keeps outcomes beyond their retention for as long as a message may be redelivered', async () => {
      const { engine, queue } = await empty()
      const first = await start(engine, { outcomeRetentionMs: 1_000 })
      await first.app.submit(first.run, { key: 'a', value: 1 }, { id: 'once' })
      await acknowledged(queue)
      await first.app.stop()
      await new Promise((resolve) => setTimeout(resolve, 1_200))
      // Simulate a redelivery, as if the acknowledgement had been lost when the node stopped.
      const message = foreign('note.run', { key: 'a', value: 1 }, { id: 'again', key: 'a', headers: { id: 'once' } })
      await queue.append([message])
      const second = await start(engine, { dataDir: first.dataDir, outcomeRetentionMs: 1_000 })
      await acknowledged(queue)
      expect(second.effects().map(({ value }) => value)).toEqual([1])
    })
  })
}
