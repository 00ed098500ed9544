/** Tests apps with partitions that read their commands from Kafka, and publish their events to Kafka. */
import { fileURLToPath } from 'node:url'
import { describe, expect, it } from 'vitest'
import { fetchAdmin } from '../../src/connections/admin/fetch-admin.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { timedOut, withTimeout } from '../../src/std/async/timeout.ts'
import { freePort } from '../../src/std/net/free-port.ts'
import { headrace } from '../cli/headrace.ts'
import { groupForTest, type Layout, type Member } from '../partitions/group.ts'
import { codeOf } from '../support/apps.ts'
import { captureWarnings } from '../support/warnings.ts'
import { expectOnceInOrder, KafkaFixture, kcat, listDeadEvents, skipped, steps, useKafka, waitUntilPublished } from './harness.ts'

const noPostgres = serverMissing('postgres') !== null
const polling = { timeout: 150_000, interval: 200 }

describe.skipIf(skipped)(`an app with partitions on Kafka${skipped}`, () => {
  const kafka = useKafka()

  const layouts: readonly Layout[] = noPostgres ? ['files'] : ['files', 'shared tables']
  it.each(layouts)('applies commands and follow-ups, and publishes events, once and in order through kills: %s', async (layout) => {
    const scene = await KafkaFixture.open(kafka)
    const args = ['--queue', `${kafka.server.url}?topics=${scene.commands}`, '--batch-commands-max', '8']
    const environment = { COUNTERS_APP: scene.name, EVENTS_TOPIC: scene.events }
    const group = await groupForTest({ layout, count: 2, environments: [environment], args })
    const { results } = group.callers
    const applied = async (): Promise<number> => (await group.rows("select 1 from step where name like 'counter-%'")).length
    // Resolves when the first of the new commands are applied. The batches are small, so a kill then interrupts the rest.
    const sendBurst = async (): Promise<void> => {
      const before = results.size
      const messages = Array.from({ length: 480 }, (_, index) => {
        const [key, n] = [`counter-${index % 12}`, Math.floor((before + index) / 12) + 1]
        results.set(`${key}.${n}`, { key, n })
        return { key, headers: { type: 'counter.bump', id: `${key}.${n}` }, body: JSON.stringify({ name: key }) }
      })
      await scene.send(messages)
      await expect.poll(applied, { ...polling, interval: 10 }).toBeGreaterThan(before + 50)
    }
    const [owner] = await group.untilSpread()
    await sendBurst()
    process.kill(owner as number, 'SIGKILL')
    await expect.poll(applied, polling).toBeGreaterThanOrEqual(results.size)
    await sendBurst()
    const [member] = group.members as [Member]
    group.signal(member, 'SIGKILL')
    await member.node.ended
    await group.join(member.name, environment)
    await group.expectConsistent()
    await expect.poll(async () => (await scene.published()).length, polling).toBeGreaterThanOrEqual(results.size)
    expectOnceInOrder(await scene.published(), results.size)
    const metrics = async (): Promise<string> => (await fetchAdmin(`${group.members[0]?.node.url}/metrics`)).text()
    await expect.poll(metrics).toMatch(/^headrace_log_behind_messages(\{.*\})? 0$/m)
  })

  it.skipIf(noPostgres)('goes on from its positions when it gains partitions, and when their count changes under load', async () => {
    captureWarnings(/Set partitions/)
    const scene = await KafkaFixture.open(kafka, { home: 'postgres' })
    const environment = { STEPS_APP: scene.name, STEPS_URL: scene.database ?? '' }
    const set = async (count: number): Promise<void> => {
      const file = fileURLToPath(new URL('app.mjs', import.meta.url))
      expect(await headrace(['partitions', 'set', `${count}`, file, '--yes'], { environment })).toMatchObject({ code: 0 })
    }
    let sent = 0
    // The messages have no ids, and kcat chooses their Kafka partitions with another hash than Headrace's.
    const send = async (): Promise<void> => {
      const lines = steps(sent, sent + 100).map(({ key, body }) => `${key}|${body}\n`)
      sent += lines.length
      await kcat(kafka.server, ['-P', '-t', scene.commands, '-K', '|', '-H', 'type=step', '-X', 'enable.idempotence=true'], lines.join(''))
    }
    const settings = { partitionBy: 'key', emits: true }
    const single = await scene.start(settings)
    await send()
    await scene.waitForRows(sent)
    await waitUntilPublished(single)
    await single.stop()
    await set(3)
    const app = await scene.start(settings)
    await send()
    await scene.waitForRows(sent)
    await waitUntilPublished(app)
    const changing = set(2)
    do await send()
    while ((await withTimeout(changing, 100)) === timedOut)
    await send()
    await scene.waitForRows(sent)
    await expect.poll(async () => (await scene.published()).length, polling).toBeGreaterThanOrEqual(sent)
    expectOnceInOrder(await scene.applied(), sent)
    expectOnceInOrder(await scene.published(), sent)
  })

  it.skipIf(noPostgres)(
    'stores an invalid message once and an unknown command in each partition, and applies their redrives once',
    async () => {
      captureWarnings(/not a valid command/)
      const scene = await KafkaFixture.open(kafka, { home: 'postgres' })
      const settings = { partitions: 2, partitionBy: 'key' }
      const old = await scene.start(settings)
      await kcat(kafka.server, ['-P', '-t', scene.commands, '-H', 'type=step'], 'not JSON\n')
      await kcat(kafka.server, ['-P', '-t', scene.commands, '-H', 'type=new'], '{"key":"k","n":0}\n')
      const codes = async (app: typeof old): Promise<string[]> => (await listDeadEvents(app)).map(({ code }) => code).sort()
      await expect.poll(() => codes(old)).toEqual(['body-not-json', 'command-unknown', 'command-unknown'])
      await old.stop()

      const app = await scene.start({ ...settings, log: { topics: [{ name: scene.commands, command: 'step' }] } })
      for (const { position } of await listDeadEvents(app)) await app.link.operations.redriveEvent(position)
      await waitUntilPublished(app)
      await scene.send([{ key: '', body: '{"key":"k","n":1}' }])
      await scene.waitForRows(2)
      await expect.poll(() => codes(app)).toEqual(['body-not-json'])
      expectOnceInOrder(await scene.applied(), 2)
    },
  )

  it.each(noPostgres ? ['sqlite'] : ['sqlite', 'postgres'])('needs the broker only for its first start: home in %s', async (home) => {
    captureWarnings(/Commands wait in their log/)
    const scene = await KafkaFixture.open(kafka, { home })
    const settings = { partitions: 2, partitionBy: 'key' }
    const unreachable = { ...settings, log: { url: `kafka://127.0.0.1:${await freePort()}` } }
    expect(await codeOf(scene.start(unreachable))).toBe('engine-unavailable')
    await (await scene.start(settings)).stop()
    const app = await scene.start(unreachable)
    const problem = async () => (await app.link.operations.troubles())?.find(({ check }) => check === 'log')?.found
    await expect.poll(problem).toMatch(/^Partitions? 0.*waited in their log/)
  })
})
