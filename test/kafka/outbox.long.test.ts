/** Tests the outbox relay on a real Kafka broker. `kcat` is the consumer. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { describe, expect, it } from 'vitest'
import type { LogEngine } from '../../src/components/log/contract.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { kafkaLog } from '../../src/entries/kafka.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { sqliteTransactions } from '../../src/entries/sqlite.ts'
import {
  addToOutbox,
  type OutboxMessage,
  outboxSchema,
  type RelayOptions,
  startOutboxRelay,
  type Transact,
} from '../../src/components/queue/index.ts'
import { pause } from '../../src/std/async/backoff.ts'
import { createCoordinator } from '../../src/components/transaction/index.ts'
import { type CompiledPage, compile, run } from '../docs/run.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { expectOnceInOrder, KafkaFixture, kcat, skipped, useKafka } from './harness.ts'

function inFile(file = join(temporaryFolder(), 'shop.sqlite')): Transact {
  const { transact, close } = sqliteTransactions({ file, schema: outboxSchema.sqlite })
  afterTest(close)
  return transact
}

async function onServer(kind: 'postgres' | 'mariadb'): Promise<Transact> {
  const url = await newDatabase(kind)
  const shop =
    kind === 'postgres' ? postgres('shop', { url, schema: outboxSchema.postgres }) : mysql('shop', { url, schema: outboxSchema.mysql })
  const participant = await shop.connect()
  await participant.migrate()
  await participant.close()
  const coordinator = await createCoordinator({ deployment: 'outbox', databases: [shop] })
  afterTest(() => coordinator.close())
  return (work) => coordinator.transaction({ databases: { shop } }, ({ databases }) => work(databases.shop))
}

/** Returns an engine that awaits `hook` before it opens a writer, and before and after it publishes a page. */
const withHook = (log: LogEngine, hook: (step: 'open' | 'publish' | 'published') => unknown): LogEngine => ({
  ...log,
  async writer(options) {
    await hook('open')
    const writer = await log.writer(options)
    return {
      receipt: writer.receipt,
      close: () => writer.close(),
      async publish(...page) {
        await hook('publish')
        await writer.publish(...page)
        await hook('published')
      },
    }
  },
})

function outboxOf(scene: KafkaFixture, transact = inFile()) {
  const log = kafkaLog({ url: scene.kafka.server.url })
  afterTest(() => log.close())
  const errors: string[] = []
  const add = (messages: readonly Partial<OutboxMessage>[]) =>
    transact((database) =>
      addToOutbox(
        database,
        messages.map((each) => ({ topic: scene.events, message: null, ...each })),
      ),
    )
  const start = (options: Partial<RelayOptions> = {}) => {
    const onError: RelayOptions['onError'] = ({ code, message }) => errors.push(`${code}: ${message}`)
    const relay = startOutboxRelay({ engine: log, transact, name: scene.name, batch: 10, onError, ...options })
    afterTest(() => relay.close())
    return relay
  }
  const waitForRows = (count: number) =>
    expect.poll(() => transact((database) => database.sql`select n from message_outbox`)).toHaveLength(count)
  return { log, transact, errors, add, start, waitForRows }
}

const numbered = (from: number, to: number): Partial<OutboxMessage>[] =>
  Array.from({ length: to - from }, (_, index) => {
    const message = { key: `k${(from + index) % 7}`, n: from + index }
    return { key: message.key, message }
  })

/** Kafka makes a transaction visible shortly after it has confirmed the commit. */
async function expectPublished(scene: KafkaFixture, count: number): Promise<void> {
  await expect.poll(async () => new Set((await scene.published()).map(({ n }) => n)).size).toBe(count)
  expectOnceInOrder(await scene.published(), count)
}

describe.skipIf(skipped !== '')(`the outbox relay on Kafka${skipped}`, () => {
  const kafka = useKafka()

  it('publishes keys, ids and headers, and reports a missing or badly named topic that blocks no other topic', async () => {
    const scene = await KafkaFixture.open(kafka)
    const outbox = outboxOf(scene)
    const topic = `${scene.name}.Later`
    await outbox.add([
      { topic, key: 'ä', id: 'one', headers: { type: 'shipped' }, message: { sku: 'ö' } },
      { topic: 'a b' },
      ...numbered(0, 20),
    ])
    const relay = outbox.start()
    await expectPublished(scene, 20)
    expect(await relay.deadLetters()).toMatchObject([{ topic: 'a b', code: 'topic-invalid' }])
    expect(outbox.errors.join()).toContain(`topic-unknown: Kafka has no topic '${topic}'`)
    expect(outbox.errors.join()).toContain('topic-invalid: The topic name "a b"')
    await kafka.producer.makeTopic(topic, 1)
    await outbox.waitForRows(1)
    expect(await kcat(kafka.server, ['-C', '-c1', '-q', '-t', topic, '-f', '%k %h %s'])).toBe('ä id=one,type=shipped {"sku":"ö"}')
  })

  it('dead-letters only the refused messages, even if other messages have the same id, and can redrive them', async () => {
    const scene = await KafkaFixture.open(kafka, { eventSettings: { 'max.message.bytes': '2000' } })
    const outbox = outboxOf(scene)
    const messages = [...numbered(4, 5), ...numbered(0, 2), { message: 'x'.repeat(3_000) }, ...numbered(2, 4)]
    await outbox.add(messages.map((each) => ({ ...each, id: 'same' })))
    const setHeaders = (headers: string) => outbox.transact((database) => database.updateMany('message_outbox', 'n', [{ n: 1, headers }]))
    await setHeaders('{"a":1}')
    const relay = outbox.start()
    await outbox.waitForRows(2)
    expect(await relay.deadLetters()).toMatchObject([
      { position: 1, code: 'message-invalid' },
      { position: 4, code: 'message-too-large' },
    ])
    await setHeaders('{}')
    await relay.redrive(1)
    await expectPublished(scene, 5)
  })

  it('publishes each message once and in order when relays are killed before and after a commit', async () => {
    const scene = await KafkaFixture.open(kafka)
    const file = join(scene.dataDir, 'shop.sqlite')
    const outbox = outboxOf(scene, inFile(file))
    await outbox.add(numbered(0, 60))
    for (const point of ['log.before-page:2', 'log.after-page:2']) {
      const args = [join(import.meta.dirname, 'outbox-relay.mjs'), kafka.server.url, file, scene.name]
      const child = spawn(process.execPath, args, { env: { ...process.env, HEADRACE_CRASH_POINT: point }, stdio: 'inherit' })
      afterTest(() => child.kill('SIGKILL'))
      expect(await once(child, 'exit')).toEqual([null, 'SIGKILL'])
    }
    for (const batch of [4, 7]) outbox.start({ batch, leaseTtlMs: 200 })
    await outbox.waitForRows(0)
    await expectPublished(scene, 60)
  })

  it.each(['open', 'publish'])('publishes nothing twice when a relay is replaced while it is frozen before %s', async (frozenStep) => {
    const scene = await KafkaFixture.open(kafka)
    const outbox = outboxOf(scene)
    const thawed = Promise.withResolvers<void>()
    let frozen: Promise<void> | undefined
    await outbox.add(numbered(0, 30))
    outbox.start({
      leaseTtlMs: 200,
      transact: async (work) => {
        await frozen
        return outbox.transact(work)
      },
      engine: withHook(outbox.log, (step) => {
        if (step === frozenStep) frozen = thawed.promise
        return frozen
      }),
    })
    afterTest(() => thawed.resolve())
    await expect.poll(() => frozen !== undefined).toBe(true)
    const successor = outbox.start({ leaseTtlMs: 200 })
    await outbox.waitForRows(0)
    await successor.close()
    thawed.resolve()
    await outbox.add(numbered(30, 40))
    await outbox.waitForRows(0)
    await expectPublished(scene, 40)
  })

  it('makes progress with two relays if every page takes longer than the lease', async () => {
    const scene = await KafkaFixture.open(kafka)
    const outbox = outboxOf(scene)
    await outbox.add(numbered(0, 20))
    const options = { leaseTtlMs: 300, engine: withHook(outbox.log, (step) => step === 'publish' && pause(700)) }
    outbox.start(options)
    outbox.start(options)
    await outbox.waitForRows(0)
    await expectPublished(scene, 20)
  })

  it('does not fence the relay of another outbox with the same name and topic', async () => {
    const scene = await KafkaFixture.open(kafka)
    const outboxes = [outboxOf(scene), outboxOf(scene)]
    for (const outbox of outboxes) outbox.start()
    for (const [turn, outbox] of [...outboxes, ...outboxes].entries()) {
      await outbox.add(numbered(turn * 10, turn * 10 + 10))
      await outbox.waitForRows(0)
    }
    await expectPublished(scene, 40)
    expect(outboxes.flatMap(({ errors }) => errors).join()).not.toContain('fenced')
  })

  it('publishes new rows that reuse the numbers in the last receipt', async () => {
    const scene = await KafkaFixture.open(kafka)
    const outbox = outboxOf(scene)
    for (const from of [0, 5]) {
      await outbox.add(numbered(from, from + 5))
      await outbox.transact((database) => database.sql`update message_outbox set n = n - ${from}`)
      await using _relay = outbox.start()
      await outbox.waitForRows(0)
    }
    await expectPublished(scene, 10)
  })

  for (const kind of ['postgres', 'mariadb'] as const) {
    const missing = serverMissing(kind)
    const suffix = missing === null ? '' : ` (${missing})`
    it.skipIf(missing !== null)(`publishes an outbox in ${kind} once, even if every confirmation is lost${suffix}`, async () => {
      const scene = await KafkaFixture.open(kafka)
      const outbox = outboxOf(scene, await onServer(kind))
      await outbox.add(numbered(0, 25))
      outbox.start({ engine: withHook(outbox.log, (step) => step === 'published' && Promise.reject(new Error('lost'))) })
      await outbox.waitForRows(0)
      await expectPublished(scene, 25)
    })
  }

  it('has an example in the documentation that compiles and runs', async () => {
    const page = 'docs/components/outbox-to-log.md'
    await kafka.producer.makeTopic('order.shipped', 1)
    const { folder, programs, errors } = compile([page]).get(page) as CompiledPage
    expect([programs.length, errors]).toEqual([1, []])
    for (const program of programs) expect(await run(folder, program, { KAFKA_URL: kafka.server.url })).toEqual([])
  })
})
