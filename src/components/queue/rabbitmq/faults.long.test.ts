/** Tests a queue while RabbitMQ is stopped, killed, paused or low on memory. Also tests broken connections and killed consumers. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { fileURLToPath } from 'node:url'
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest'
import { pause } from '../../../std/async/backoff.ts'
import { listen } from '../../../std/diagnostics.ts'
import { type RabbitmqServer, serverMissing, startRabbitmq } from '../../../../test/support/dev-servers/servers.ts'
import { sharedPartition } from '../contract.ts'
import {
  closeClients,
  declare,
  distinctNumbers,
  acquireLease,
  group,
  keyPartition,
  newClient,
  newTopic,
  numberedMessages,
  partitions,
  publishNumbered,
  refusal,
  takeMessages,
  upTo,
} from '../../../../test/support/queue/rabbitmq-fixture.ts'

const missing = serverMissing('rabbitmq')
/** The longest time that the broker may need to persist a new queue, in milliseconds. */
const queuesKnownMs = 8_000
const now = { messagesMax: 1_000, bytesMax: 2 ** 30, waitMs: 0 }

describe.skipIf(missing !== null)(`RabbitMQ under faults${missing === null ? '' : ` (${missing})`}`, { timeout: 240_000 }, () => {
  let server: RabbitmqServer
  beforeAll(async () => {
    server = await startRabbitmq()
  })
  afterAll(() => server.stop())
  afterEach(closeClients)

  /** Returns the number of messages that the broker has ready for delivery to the test's consumer group. */
  async function depth(name: string): Promise<number> {
    const { engine } = await newClient(server)
    return (await (await declare(engine, name)).counts(group))[keyPartition]?.depth ?? 0
  }

  it('republishes unconfirmed messages in order after the connection is cut', async () => {
    const { engine, proxy } = await newClient(server)
    const name = newTopic()
    const topic = await declare(engine, name)
    await topic.append(numberedMessages(0, 1))
    proxy.hold('down')
    const sending = [topic.append(numberedMessages(1, 20)), topic.append(numberedMessages(21, 20))]
    // The broker has received all messages, but the proxy withholds its publisher confirms.
    await expect.poll(() => depth(name)).toBe(41)
    proxy.heal()
    proxy.drop()
    await Promise.all(sending)
    expect(engine.status().republished).toBeGreaterThan(0)
    await topic.append(numberedMessages(41, 5))
    const messages = await takeMessages(await acquireLease(topic), 46)
    expect(distinctNumbers(messages)).toEqual(upTo(46))
    // The messages that the broker had already received are delivered twice. The duplicates have the same ids, and are also in order.
    const numbers = messages.map(({ body }) => Number(body))
    const repeated = numbers.filter((number, index) => numbers.indexOf(number) < index)
    expect(repeated.length).toBeGreaterThan(0)
    expect(repeated).toEqual([...repeated].sort((a, b) => a - b))
  })

  it('throws no uncaught exception later if the queue is closed while it is connecting', async () => {
    const late: unknown[] = []
    const note = (error: unknown): void => void late.push(error)
    process.on('uncaughtException', note)
    try {
      const { engine } = await newClient(server, { heartbeatSeconds: 1 })
      const declared = refusal(declare(engine, newTopic()))
      await engine.close()
      expect((await declared).code).toBe('queue-closed')
      // Wait for the AMQP client's heartbeat timeout, which fires after the broker has been silent for two heartbeats.
      await pause(3_500)
      expect(late).toEqual([])
    } finally {
      process.off('uncaughtException', note)
    }
  })

  it('loses nothing when the connection is cut before the messages arrive', async () => {
    const { engine, proxy } = await newClient(server)
    const topic = await declare(engine, newTopic())
    await topic.append(numberedMessages(0, 1))
    proxy.hold('up')
    const sending = topic.append(numberedMessages(1, 30))
    await expect.poll(() => engine.status().unconfirmed).toBe(30)
    proxy.heal()
    proxy.drop()
    await sending
    expect(distinctNumbers(await takeMessages(await acquireLease(topic), 31))).toEqual(upTo(31))
  })

  it('redelivers all messages when the connection is cut before an acknowledgement reaches the broker', async () => {
    const { engine, proxy } = await newClient(server)
    const topic = await declare(engine, newTopic())
    await topic.append(numberedMessages(0, 10))
    const lease = await acquireLease(topic)
    const taken = await takeMessages(lease, 10)
    proxy.hold('up')
    const acknowledging = refusal(lease.acknowledge(taken[5]?.position ?? 0))
    proxy.heal()
    proxy.drop()
    const { code } = await acknowledging
    expect(['lease-lost', 'engine-unavailable']).toContain(code)
    expect(lease.lost.aborted).toBe(true)
    expect((await refusal(lease.take(now))).code).toBe('lease-lost')
    const next = await acquireLease(topic)
    const again = await takeMessages(next, 10)
    expect(distinctNumbers(again)).toEqual(upTo(10))
    expect(again[0]?.position).toBeGreaterThan(taken[9]?.position ?? 0)
  })

  it('does not redeliver acknowledged messages if only the response to the acknowledgement is lost', async () => {
    const { engine, proxy } = await newClient(server)
    const name = newTopic()
    const topic = await declare(engine, name)
    await topic.append(numberedMessages(0, 10))
    const lease = await acquireLease(topic)
    const taken = await takeMessages(lease, 10)
    proxy.hold('down')
    const acknowledging = refusal(lease.acknowledge(taken[5]?.position ?? 0))
    // Query the broker on a second connection. When this later query returns, the broker has received the earlier acknowledgement.
    await depth(name)
    proxy.heal()
    proxy.drop()
    await acknowledging.catch(() => {})
    const again = await takeMessages(await acquireLease(topic), 4)
    expect(distinctNumbers(again)).toEqual([6, 7, 8, 9])
  })

  it('redelivers the rest of a batch in order when its consumer is killed halfway', async () => {
    const { engine } = await newClient(server)
    const name = newTopic()
    const topic = await declare(engine, name)
    await topic.append(numberedMessages(0, 20))
    const childOptions = { url: server.url, name, partitions, group, partition: keyPartition, count: 10 }
    const script = fileURLToPath(new URL('../../../../test/support/queue/rabbitmq-consumer.mjs', import.meta.url))
    const child = spawn(process.execPath, [script, JSON.stringify(childOptions)], { stdio: ['ignore', 'pipe', 'inherit'] })
    const [output] = (await once(child.stdout, 'data')) as [Buffer]
    const { taken, position } = JSON.parse(output.toString()) as { taken: number[]; position: number }
    expect(taken.slice(0, 10)).toEqual(upTo(10))
    child.kill('SIGKILL')
    await once(child, 'exit')
    const rest = await takeMessages(await acquireLease(topic), 17)
    expect(distinctNumbers(rest)).toEqual(upTo(20).slice(3))
    expect(rest[0]?.position).toBeGreaterThan(position)
  })

  it('limits in-flight messages to confirmWindow and queued messages to waitingMax, and refuses more immediately', async () => {
    const { engine, proxy } = await newClient(server, { confirmWindow: 8, waitingMax: 50 })
    const topic = await declare(engine, newTopic())
    await topic.append(numberedMessages(0, 1))
    proxy.hold('down')
    const first = topic.append(numberedMessages(1, 30))
    const second = topic.append(numberedMessages(31, 25))
    await expect.poll(() => engine.status()).toMatchObject({ unconfirmed: 8, waiting: 47 })
    expect((await refusal(topic.append(numberedMessages(56, 4)))).code).toBe('overloaded')
    proxy.heal()
    await Promise.all([first, second])
    expect(distinctNumbers(await takeMessages(await acquireLease(topic), 56))).toEqual(upTo(56))
  })

  it('stays connected if the event loop is blocked for less than the heartbeat, and reconnects after a longer block', async () => {
    const busy = (ms: number): void => {
      for (const end = performance.now() + ms; performance.now() < end;);
    }
    const { engine } = await newClient(server)
    const topic = await declare(engine, newTopic())
    await topic.append(numberedMessages(0, 5))
    busy(3_000)
    await topic.append(numberedMessages(5, 5))
    expect(engine.status().reconnects).toBe(0)
    const { engine: hasty } = await newClient(server, { heartbeatSeconds: 1 })
    const there = await declare(hasty, topic.name)
    await there.append(numberedMessages(10, 5))
    const sending = there.append(numberedMessages(15, 5))
    busy(6_000)
    await sending
    await there.append(numberedMessages(20, 5))
    expect(hasty.status().reconnects).toBeGreaterThan(0)
    expect(distinctNumbers(await takeMessages(await acquireLease(topic), 25))).toEqual(upTo(25))
  }, 60_000)

  const alarms = [
    { what: 'memory', raise: ['set_vm_memory_high_watermark', '0.0000001'], clear: ['set_vm_memory_high_watermark', 'absolute', '1GB'] },
    { what: 'disk', raise: ['set_disk_free_limit', '1000000GB'], clear: ['set_disk_free_limit', '50MB'] },
  ]
  it.for(alarms)(
    'reports a $what alarm, blocks publishing but not consuming while it lasts, and then recovers',
    async ({ what, raise, clear }) => {
      const { engine } = await newClient(server, { timeoutMs: 100_000 })
      const name = newTopic()
      const topic = await declare(engine, name)
      await topic.append(numberedMessages(0, 10))
      const lease = await acquireLease(topic)
      const taken = await takeMessages(lease, 10)
      const notices: string[] = []
      const stop = listen('headrace:notice', ({ message }) => notices.push(message))
      const { engine: quiet } = await newClient(server, { timeoutMs: 100_000 })
      const holder = await declare(quiet, name)
      const others = { group, partition: (keyPartition + 1) % partitions, ttlMs: 60_000 }
      await expect.poll(() => holder.lease(others)).not.toBeNull()
      await holder.consumers(group)
      await server.ctl(...raise)
      try {
        const sending = topic.append(numberedMessages(10, 5))
        await expect.poll(() => engine.status().blocked).toContain(`low on ${what}`)
        expect(notices.join()).toContain(`is not accepting messages: low on ${what}`)
        const { engine: hasty } = await newClient(server, { timeoutMs: 5_000 })
        const there = await declare(hasty, name)
        const refused = await refusal(there.append(numberedMessages(90, 1)))
        expect(refused.code).toBe('engine-timeout')
        await expect.poll(async () => (await refusal(there.append(numberedMessages(91, 1)))).message).toContain(`low on ${what}`)
        // No consumer can acquire an ordered partition during the alarm, and the error states the reason. Counting the consumers
        // fails too, so a current holder does not hand over its partition.
        expect((await refusal(there.lease({ ...others, partition: keyPartition }))).message).toContain(`low on ${what}`)
        await there.lease({ ...others, partition: sharedPartition })
        expect((await refusal(holder.consumers(group))).message).toContain(`low on ${what}`)
        // The publisher sends no more messages during the alarm, because the broker would not read them.
        const { unconfirmed } = engine.status()
        const waiting = topic.append(numberedMessages(15, 5))
        await expect.poll(() => engine.status()).toMatchObject({ unconfirmed, waiting: 5 })
        // Acknowledgements must still work during the alarm, because they free resources on the broker.
        await lease.acknowledge(taken[9]?.position ?? 0)
        await server.ctl(...clear)
        await Promise.all([sending, waiting])
        expect(engine.status()).toMatchObject({ blocked: null, unconfirmed: 0 })
        await expect.poll(() => holder.consumers(group)).toBe(1)
        const rest = await takeMessages(lease, 10)
        expect(distinctNumbers(rest).filter((number) => number < 90)).toEqual([10, 11, 12, 13, 14, 15, 16, 17, 18, 19])
      } finally {
        stop()
        await server.ctl(...clear)
      }
    },
  )

  it('fails every call within its timeout while the broker is paused, and recovers when the broker resumes', async () => {
    const { engine } = await newClient(server, { heartbeatSeconds: 3, timeoutMs: 10_000, connectTimeoutMs: 3_000 })
    const topic = await declare(engine, newTopic())
    await topic.append(numberedMessages(0, 10))
    const lease = await acquireLease(topic)
    const taken = await takeMessages(lease, 10)
    server.pause()
    try {
      const sending = refusal(topic.append(numberedMessages(10, 1)))
      const acknowledging = refusal(lease.acknowledge(taken[2]?.position ?? 0))
      expect(['engine-timeout', 'engine-unavailable']).toContain((await sending).code)
      expect(['lease-lost', 'engine-timeout', 'engine-unavailable']).toContain((await acknowledging).code)
      // The pause exceeds the heartbeat timeout, so the client abandons the connection and loses the lease.
      await expect.poll(() => lease.lost.aborted).toBe(true)
    } finally {
      server.resume()
    }
    await publishNumbered(topic, 10, 10)
    // The broker may have read the acknowledgement after it resumed. In that case, the first three messages are not redelivered.
    const again = distinctNumbers(await takeMessages(await acquireLease(topic), 17))
    expect([0, 3]).toContain(again[0])
    expect(again).toEqual(upTo(20).slice(again[0]))
  })

  const ends = [
    ['stopped gracefully', false],
    ['killed with SIGKILL', true],
  ] as const
  for (const [how, hard] of ends) {
    it(`keeps all confirmed messages in order when the broker is ${how} under load`, async () => {
      const { engine } = await newClient(server, { timeoutMs: 5_000 })
      const topic = await declare(engine, newTopic())
      const lease = await acquireLease(topic)
      let count = 0
      const load = async (): Promise<void> => {
        await publishNumbered(topic, count, 10)
        count += 10
      }
      // RabbitMQ persists the creation of a queue only after a few seconds. If the broker is killed before then, the queue has no
      // leader after the restart.
      for (const start = performance.now(); performance.now() - start < queuesKnownMs;) await load()
      const restarting = server.restart({ hard })
      for (const end = count + 200; count < end;) await load()
      await restarting
      expect(lease.lost.aborted).toBe(true)
      const next = await acquireLease(topic)
      const messages = await takeMessages(next, count, true)
      expect(distinctNumbers(messages)).toEqual(upTo(count))
      expect(engine.status().reconnects).toBeGreaterThan(0)
      await next.release()
      expect(await (await acquireLease(topic)).take({ ...now, waitMs: 300 })).toEqual([])
    })
  }
})
