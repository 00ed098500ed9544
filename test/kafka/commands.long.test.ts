/** Tests an app that reads its commands from Kafka, where other programs have produced them. */
import { once } from 'node:events'
import { describe, expect, it, vi } from 'vitest'
import { kafkaLog } from '../../src/entries/kafka.ts'
import { SqliteHome } from '../../src/home/sqlite/home.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { type CompiledPage, compile, run } from '../docs/run.ts'
import { afterTest, errorOf, Gates, collectEvents, stateOf, sendCommand } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { expectOnceInOrder, kcat, logHealthMetrics, KafkaFixture, listDeadEvents, skipped, spawnKcat, steps, useKafka } from './harness.ts'

const lines = (from: number, to: number): string =>
  steps(from, to)
    .map(({ key, body }) => `${key}|${body}\n`)
    .join('')

describe.skipIf(skipped)(`commands from Kafka${skipped}`, () => {
  const kafka = useKafka()
  const produce = (topic: string, input: string | Buffer, ...more: string[]) => kcat(kafka.server, ['-P', '-t', topic, ...more], input)

  for (const home of ['sqlite', 'postgres']) {
    const missing = home === 'postgres' ? serverMissing('postgres') : null
    it.skipIf(missing)(
      `are applied once and in order by their offsets alone, after their ids have expired: home in ${home} ${missing ?? ''}`,
      async () => {
        const scene = await KafkaFixture.open(kafka, { home })
        await scene.send(steps(0, 3_000))
        const first = await scene.start({ outcomeRetentionMs: 1_000 })
        await scene.waitForRows(3_000)
        await expect.poll(async () => (await first.status()).counts.outcomes).toBe(0)
        await first.stop()
        await scene.send(steps(3_000, 3_100))
        const second = await scene.start()
        await expect.poll(() => stateOf(second, 'step', 's3099')).toMatchObject({ state: 'done', status: 'committed' })
        await expect.poll(() => logHealthMetrics(second)).toEqual({ behind: 0, troubleMs: 0 })
        await scene.waitForRows(3_100)
        expectOnceInOrder(await scene.applied(), 3_100)
      },
    )
  }

  it('have an example in the documentation that compiles, runs, and prints the documented output', async () => {
    for (const topic of ['shop.commands', 'order.placed']) await kafka.producer.makeTopic(topic, 1)
    const { folder, programs, errors } = compile(['docs/engines/kafka.md']).get('docs/engines/kafka.md') as CompiledPage
    expect([programs.length, errors]).toEqual([1, []])
    for (const program of programs) expect(await run(folder, program, { KAFKA_URL: kafka.server.url })).toEqual(program.prints)
  })

  it('are accepted from kcat with every compression codec, without ids, and with the command name set per topic', async () => {
    const scene = await KafkaFixture.open(kafka)
    const plain = `${scene.name}.plain`
    await kafka.producer.makeTopic(plain, 2)
    await scene.start({ log: { url: `${kafka.server.url}?topics=${scene.commands},${plain}:step` } })
    for (const [index, codec] of ['none', 'gzip', 'snappy', 'lz4', 'zstd'].entries())
      await produce(scene.commands, lines(index * 500, index * 500 + 500), '-K|', '-H', 'type=step', '-X', `compression.codec=${codec}`)
    await scene.waitForRows(2_500)
    await produce(plain, lines(2_500, 2_600), '-K|', '-H', 'type=something.else')
    await scene.waitForRows(2_600)
    expectOnceInOrder(await scene.applied(), 2_600)
  })

  it('in a Kafka transaction are applied if it commits, and never if it is aborted', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const app = await scene.start()
    const args = ['-K|', '-H', 'type=step', '-X', `transactional.id=${scene.name}`]
    const aborted = spawnKcat(kafka.server, ['-P', '-t', scene.commands, ...args])
    // kcat reads its input in blocks, so write enough lines to fill a block.
    aborted.stdin.write(lines(1_000, 1_200))
    await expect.poll(async () => (await logHealthMetrics(app))?.behind).toBeGreaterThan(0)
    await scene.send(steps(0, 10))
    await pause(700)
    expect(await scene.count()).toBe(0)
    aborted.kill('SIGKILL')
    await once(aborted, 'close')
    await produce(scene.commands, lines(10, 20), ...args)
    await scene.waitForRows(20)
    await expect.poll(async () => (await logHealthMetrics(app))?.behind).toBe(0)
    expectOnceInOrder(await scene.applied(), 20)
  })

  it('are parsed with a byte order mark, with any header case, and with unrelated headers', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const app = await scene.start()
    const text = (n: number): string => `{ "key": "ü", "n": ${n} }\r\n`
    await scene.send([
      { key: '', headers: { type: 'step' }, body: `\ufeff${text(0)}` },
      { key: 'another', headers: { Type: 'step', ID: 'upper', trace: '\u0000\u0001' }, body: text(1) },
      { key: '', headers: { ce_type: 'step', ce_id: 'cloud', ce_source: '/shop' }, body: text(2) },
      { key: '', headers: { type: 'step', id: 'upper' }, body: text(1) },
      { key: '', headers: { type: 'step', id: 'upper', tenant: 'other' }, body: text(3) },
    ])
    await scene.waitForRows(4)
    expect((await scene.applied()).map(({ id, n }) => `${n} ${id}`)).toEqual([
      expect.stringMatching(/^0 [\w-]{22}\.0\.0\.0$/),
      '1 upper',
      '2 cloud',
      '3 upper',
    ])
    expect(await listDeadEvents(app)).toEqual([])
  })

  it('that are invalid become dead events once, with their offset and the reason, and do not block other messages', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const good = { key: 'k', headers: { type: 'step' }, body: '{"key":"k","n":0}' }
    await scene.send([
      { ...good, headers: { type: 'step', id: 'first' } },
      { ...good, headers: {} },
      { ...good, headers: { type: 'stop' } },
      { ...good, body: "{'key':'k'}" },
      { ...good, body: Buffer.from([0, 0, 0, 0, 7, 123, 125]) },
      { ...good, body: Buffer.from('{"key":"ü"}', 'latin1') },
      { ...good, body: '{"key":1}' },
      { ...good, body: '{"key":"k","n":0,"__proto__":{}}' },
      { ...good, body: JSON.stringify({ key: 'k', n: 0, more: 'x'.repeat(600_000) }) },
      { ...good, headers: { type: 'step', id: 'no id' } },
      { ...good, headers: { type: 'step', id: 'first' }, body: '{"key":"k","n":99}' },
    ])
    await produce(scene.commands, 'k|\n', '-K|', '-Z', '-H', 'type=step')
    await scene.send([{ ...good, body: '{"key":"k","n":1}' }])
    const first = await scene.start()
    await expect.poll(async () => (await listDeadEvents(first)).length).toBe(11)
    await first.stop()
    const second = await scene.start()
    await scene.send([{ ...good, body: '{"key":"k","n":2}' }])
    await scene.waitForRows(3)
    const deadLetters = await listDeadEvents(second)
    expect(deadLetters.map(({ code }) => code).join(' ')).toBe(
      'message-invalid command-unknown body-not-json body-not-json body-not-json input-invalid body-forbidden-key body-too-large id-invalid id-reused message-invalid',
    )
    expect(deadLetters[3]).toMatchObject({
      topic: scene.commands,
      message: expect.stringMatching(/^At offset 4 of .*\/0: .*schema registry/),
    })
    expect((await second.status()).counts).toMatchObject({ events: 0, deadEvents: 11 })
    expectOnceInOrder(await scene.applied(), 3)
  })

  it('whose validation fails temporarily block their own partition, while other partitions continue', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    let isUnavailable = true
    const check = async ({ n }: { n: number }): Promise<void> => {
      if (isUnavailable && n === 1) throw new Error('away')
    }
    const app = await scene.start({ check, retryBaseMs: 2_000 })
    await scene.send([...steps(0, 3, 1).map((each) => ({ ...each, partition: 0 })), { ...steps(3, 4)[0], partition: 1 } as never])
    await expect.poll(() => stateOf(app, 'step', 's3')).toMatchObject({ state: 'done' })
    await expect.poll(() => stateOf(app, 'step', 's0')).toMatchObject({ state: 'done' })
    expect((await scene.applied()).map(({ n }) => n).sort()).toEqual([0, 3])
    isUnavailable = false
    await scene.waitForRows(4)
    expectOnceInOrder(await scene.applied(), 4)
  })

  it('whose validation fails after the app has stopped cause no warning, and are applied at the next start', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const validation = Promise.withResolvers<void>()
    const check = vi.fn(() => validation.promise)
    const app = await scene.start({ check })
    await scene.send(steps(0, 1))
    await expect.poll(() => check).toHaveBeenCalled()
    await app.stop()
    const notices = collectEvents('headrace:notice')
    validation.reject(new Error('The pool is closed.'))
    await pause(1)
    expect(notices).toEqual([])
    await scene.start()
    await scene.waitForRows(1)
  })

  it('that were already applied do not become dead events if they are resent and their validation throws', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    let isBroken = false
    const check = async ({ n }: { n: number }): Promise<void> => {
      if (isBroken && n === 0) throw new Error('broken')
    }
    const app = await scene.start({ check, retryBaseMs: 5 })
    await scene.send(steps(0, 1))
    await scene.waitForRows(1)
    isBroken = true
    await scene.send(steps(0, 2))
    await scene.waitForRows(2)
    expect(await listDeadEvents(app)).toEqual([])
  })

  it('that are invalid have their ids looked up in batches', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const reads = vi.spyOn(SqliteHome.prototype, 'waitingAmong')
    afterTest(() => reads.mockRestore())
    await scene.send([...steps(1, 51).map((step) => ({ ...step, body: '{}' })), ...steps(0, 1)])
    const app = await scene.start()
    await scene.waitForRows(1)
    await expect.poll(async () => (await app.status()).counts.deadEvents).toBe(50)
    expect(reads.mock.calls.length).toBeLessThan(10)
  })

  it('that became dead events are read again with the same id when they are redriven', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    let isBroken = true
    const check = async ({ n }: { n: number }): Promise<void> => {
      if (isBroken && n === 0) throw new Error('broken')
    }
    const app = await scene.start({ check, retryBaseMs: 5 })
    await scene.send(steps(0, 2))
    await expect.poll(() => listDeadEvents(app)).toMatchObject([{ code: 'handler-failed' }])
    isBroken = false
    await app.link.operations.redriveEvent((await listDeadEvents(app))[0]?.position as number)
    await scene.waitForRows(2)
    expect((await scene.applied()).map(({ id }) => id)).toEqual(['s1', 's0'])
  })

  it('in a backlog do not delay direct callers, and do not overtake commands with the same key stored in home', async () => {
    const scene = await KafkaFixture.open(kafka)
    await scene.send(steps(0, 6_000))
    const app = await scene.start({ batchCommandsMax: 16, memoryCommandsMax: 64, check: async () => undefined })
    await scene.waitForRows(1)
    await sendCommand(app, 'step', { key: 'own', n: -1 }).outcome
    expect(await scene.count()).toBeLessThan(3_000)
    for (let round = 0; round < 10; round++) {
      const burst = Array.from({ length: 200 }, (_, index) => sendCommand(app, 'step', { key: 'other', n: 6_000 + round * 200 + index }))
      await Promise.all(burst.map(({ outcome }) => outcome))
      await pause(10)
    }
    await scene.waitForRows(8_001)
    expectOnceInOrder(
      (await scene.applied()).filter(({ n }) => n >= 0),
      8_000,
    )
  })

  it('stay in Kafka while the app has too many dead events, and the health check reports the reason', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const app = await scene.start({ deadEventsMax: 2 })
    await scene.send([{ key: '', body: 'no' }])
    await expect.poll(async () => (await listDeadEvents(app)).length).toBe(1)
    await scene.send(steps(0, 5))
    await expect
      .poll(async () => (await app.link.operations.troubles())?.find(({ check }) => check === 'log')?.found)
      .toMatch(/half of deadEventsMax/)
    expect(await logHealthMetrics(app)).toMatchObject({ behind: 5 })
    await sendCommand(app, 'step', { key: 'own', n: 5 }).outcome
    await app.link.operations.dropEvent((await listDeadEvents(app))[0]?.position as number)
    await scene.waitForRows(6)
  })

  it('in a backlog are read beyond outcomesMax, because no outcome can expire before the backlog is read', async () => {
    const scene = await KafkaFixture.open(kafka)
    await scene.send(steps(0, 6_000))
    const app = await scene.start({ outcomesMax: 1_000, outcomeRetentionMs: 1_000 })
    await expect.poll(() => scene.count(), { timeout: 30_000 }).toBe(6_000)
    await expect.poll(async () => (await app.status()).counts.outcomes).toBe(0)
  })

  it('that are invalid fill at most half of deadEventsMax, and use no more memory than valid commands', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 1 })
    const gates = new Gates()
    const app = await scene.start({ deadEventsMax: 100, batchCommandsMax: 8, saving: () => gates.pass('save') })
    const held = sendCommand(app, 'step', { key: 'own', n: 0 })
    await gates.reached('save')
    await scene.send(steps(0, 200).map((each) => ({ ...each, headers: {} })))
    await expect.poll(async () => (await logHealthMetrics(app))?.behind).toBe(200 - 16)
    gates.open('save')
    await held.outcome
    await expect.poll(async () => (await logHealthMetrics(app))?.troubleMs).toBeGreaterThan(300)
    await expect.poll(async () => (await app.status()).counts.deadEvents).toBe(50)
    await sendCommand(app, 'step', { key: 'own', n: 1 }).outcome
  })

  it('in one topic do not wait for the backlog of another topic', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    await scene.send(steps(0, 30_000).map((each) => ({ ...each, partition: 1 })))
    await kafka.producer.send(scene.events, steps(30_000, 30_001))
    await scene.start({ log: { topics: [scene.commands, scene.events] } })
    await scene.waitForRows(30_001)
    expect((await scene.applied()).findIndex(({ n }) => n === 30_000)).toBeLessThan(15_000)
  })

  it('continue in other partitions while a large backlog waits behind a failing validation, reported as a problem', async () => {
    const scene = await KafkaFixture.open(kafka, { partitions: 2 })
    await scene.send(steps(0, 20_000).map((each) => ({ ...each, partition: 0 })))
    const check = async ({ n }: { n: number }): Promise<void> => {
      if (n === 0) throw new Error('away')
    }
    const app = await scene.start({ check, retryBaseMs: 60_000, retryMaxMs: 60_000, memoryBytesMax: 8 * 1024 ** 2 })
    await expect.poll(async () => (await logHealthMetrics(app))?.troubleMs, { timeout: 15_000 }).toBeGreaterThan(1_500)
    await scene.send(steps(20_000, 20_005).map((each) => ({ ...each, partition: 1 })))
    await expect.poll(() => scene.count(), { timeout: 15_000 }).toBe(5)
  })

  it('are reported as a problem, and are not polled in a busy loop, if another app has closed their engine', async () => {
    const scene = await KafkaFixture.open(kafka)
    const log = kafkaLog({ url: kafka.server.url })
    let reads = 0
    const reader: typeof log.reader = async (options) => {
      const own = await log.reader(options)
      const read = own.read.bind(own)
      return Object.assign(own, { read: () => read().finally(() => reads++) })
    }
    const app = await scene.start({ queue: { ...log, reader } } as never)
    await log.close()
    await expect.poll(async () => (await logHealthMetrics(app))?.troubleMs, { timeout: 15_000 }).toBeGreaterThan(1_000)
    expect(reads).toBeLessThan(100)
  })

  it('make the first start fail with a specific error if the address is wrong or the topic is missing or compacted', async () => {
    const scene = await KafkaFixture.open(kafka)
    await kafka.producer.makeTopic(`${scene.name}.compacted`, 1, { 'cleanup.policy': 'compact,delete' })
    const refusal = async (log: object): Promise<string> => {
      const { code, message } = await errorOf(scene.start({ log }))
      return `${code}: ${message}`
    }
    expect(await refusal({ url: `kafka://${refusingAddress}` })).toMatch(
      /^engine-unavailable: Kafka at 127.0.0.1:\d+ cannot be reached: .*ECONNREFUSED/,
    )
    expect(await refusal({ topics: ['absent'] })).toMatch(/^topic-unknown: Kafka has no topic 'absent'. Create it: /)
    expect(await refusal({ topics: [`${scene.name}.compacted`] })).toMatch(/^topic-invalid: .* is compacted/)
  })

  it('do not block a later start while Kafka is unavailable, and no outcome expires in the meantime', async () => {
    const scene = await KafkaFixture.open(kafka)
    await scene.send(steps(0, 10))
    const first = await scene.start()
    await scene.waitForRows(10)
    await first.stop()
    const notices = collectEvents('headrace:notice')
    const second = await scene.start({ log: { url: `kafka://${refusingAddress}` }, outcomeRetentionMs: 1_000 })
    await sendCommand(second, 'step', { key: 'own', n: 10 }).outcome
    expect(notices[0]?.message).toMatch(/^Commands wait in their log until it can be read: Kafka at/)
    await expect.poll(async () => (await logHealthMetrics(second))?.troubleMs).toBeGreaterThan(4_000)
    expect((await second.status()).counts.outcomes).toBe(11)
  })
})
