/**
 * Injects faults into the RocketMQ broker and into real node processes whose home is PostgreSQL. Each applied command
 * inserts a row, so SQL queries reveal lost and duplicate commands.
 */
import { execFile } from 'node:child_process'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { get, headrace, type Node, startNode } from '../../../../test/cli/headrace.ts'
import { partsOf } from '../../../../test/process/processes.ts'
import { afterTest, temporaryFolder } from '../../../../test/support/apps.ts'
import { nightly } from '../../../../test/support/tiers.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import type { NodeStatus } from '../../../link/contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { type RocketmqServer, serverMissing, startRocketmq } from '../../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../../test/support/tcp-proxy.ts'
import type { LogEvent } from '../contract.ts'
import {
  byCounter,
  eventsReaderOf,
  logAt,
  newApp,
  publish,
  skipped as noBroker,
  step,
  steps,
  take,
  urlAt,
} from '../../../../test/support/log/rocketmq/harness.ts'

const script = (name: string): string => fileURLToPath(new URL(`../../../../test/support/log/rocketmq/${name}`, import.meta.url))
const noDatabase = serverMissing('postgres')
const skipped = noDatabase === null ? noBroker : ` (skipped: ${noDatabase})`
const pollOptions = { timeout: 150_000, interval: 100 }

describe.skipIf(skipped !== '')(`an app on RocketMQ${skipped}`, () => {
  let broker: RocketmqServer
  beforeAll(async () => {
    broker = await startRocketmq()
  })
  afterAll(() => broker?.stop())

  /** Creates an app and its database. The app's nodes reach the broker through a TCP proxy that the test can cut. */
  async function scene() {
    const app = await newApp(broker)
    const environment = { APP_NAME: app, COUNTERS_URL: await newDatabase('postgres') }
    expect(await headrace(['migrate', script('app.mjs')], { environment })).toMatchObject({ code: 0 })
    const proxy = await TcpProxy.to(broker.port)
    const database = new pg.Client(environment.COUNTERS_URL)
    await database.connect()
    afterTest(() => Promise.all([proxy.close(), database.end()]))
    const applied = async (): Promise<string[]> =>
      (await database.query<{ id: string }>('select id from step order by place')).rows.map(({ id }) => id)
    // Resend unconfirmed commands, as a real producer does. After a restart, the broker may report for a while that its topics do
    // not exist.
    const send = (commands: readonly LogEvent[]): Promise<void> =>
      vi.waitFor(() => publish(logAt(broker.url), `${app}.commands`, commands), pollOptions)
    return {
      app,
      way: proxy,
      applied,
      send,
      async node(more: Record<string, string> = {}): Promise<Node> {
        const queue = `${urlAt(broker, proxy.port)}?invisibleMs=3000`
        const options = { environment: { ...environment, ...more }, timeoutMs: 900_000 }
        const node = await startNode(script('app.mjs'), temporaryFolder(), ['--queue', queue], options)
        afterTest(() => node.stop('SIGKILL'))
        return node
      },
      /**
       * Checks that each command was applied exactly once and in order. Also checks that the events were published in
       * order, ignoring duplicates. Returns the number of duplicate events.
       */
      async mustHave(sent: readonly LogEvent[]): Promise<number> {
        // Send one final command per counter. When that command has been applied, all redeliveries of earlier commands have arrived.
        const all = [...sent, ...[...new Set(sent.map(({ key }) => key))].map((key) => step(key, 0))]
        await send(all.slice(sent.length))
        await expect.poll(async () => new Set(await applied()).size, pollOptions).toBe(all.length)
        const expected = byCounter(all.map(({ id }) => id))
        expect(byCounter(await applied())).toEqual(expected)
        const events = await take(await vi.waitFor(() => eventsReaderOf(broker, app), pollOptions), all.length)
        const published = events.map(({ message }) => JSON.parse(`${message?.body}`)).map(({ name, n }) => `${name}-${n}`)
        expect(byCounter(new Set(published))).toEqual(expected)
        return published.length - all.length
      },
    }
  }

  test('applies a command from the official RocketMQ client under its message id, and dead-letters invalid messages', async () => {
    const { app, node, send, applied } = await scene()
    const { url } = await node()
    const other = await promisify(execFile)(process.execPath, [script('official-client.mjs'), broker.url, app], { timeout: 120_000 })
    const { messageId, id, ...event } = JSON.parse(other.stdout)
    expect(event).toEqual({ group: 'ann', body: { name: 'ann', n: 1 }, tag: 'added', keys: [id, 'ann', 'counters'] })
    await expect.poll(async () => (await fetch(`${url}/metrics`)).text(), pollOptions).toMatch(/^headrace_log_lag_seconds\S* \d/m)

    const broken = [{ body: '{' }, { headers: {} }, { headers: { type: 'no.such' } }, { body: '{"name":1}' }, { body: ' '.repeat(300_000) }]
    await send([step('c', 1), ...broken.map((odd, index) => ({ ...step('c', 10 + index), ...odd })), step('c', 1), step('c', 2)])
    await expect.poll(applied, pollOptions).toEqual([messageId, 'c-1', 'c-2'])
    const deadLetters = async (): Promise<{ position: number; id: string }[]> => {
      const { stdout } = await headrace(['dlq', 'ls', '--events', '--url', url, '--json'])
      return (stdout.match(/^.*"position".*$/gm) ?? []).map((line) => JSON.parse(line))
    }
    const before = await deadLetters()
    expect(before).toMatchObject(broken.map(() => ({ topic: `${app}.commands`, key: 'c' })))

    // The redrive republishes the message to its topic. The message is still not a valid command, so it becomes a new dead letter.
    const position = before[0]?.position
    expect(await headrace(['dlq', 'redrive', '--events', `${position}`, '--url', url])).toMatchObject({ code: 0 })
    const newDeadLetters = async (): Promise<unknown[]> => (await deadLetters()).filter(({ id }) => before.every((old) => old.id !== id))
    await expect.poll(newDeadLetters, pollOptions).toMatchObject([{ topic: `${app}.commands`, key: 'c', code: 'body-not-json' }])
  })

  // The first two commits may contain only positions.
  test.each(['log.after-commit:3', 'log.after-page:1'])(
    'neither loses nor repeats a command when the owner is killed at %s',
    async (point) => {
      const { node, send, applied, mustHave } = await scene()
      const sent = steps(120, 6)
      const first = await node({ HEADRACE_CRASH_POINT: point })
      const [owner] = partsOf(first.child.pid as number, 'owner')
      await send(sent)
      await expect.poll(() => partsOf(first.child.pid as number, 'owner'), pollOptions).not.toContain(owner)
      const { stdout } = await first.stop('SIGKILL')
      const appliedBefore = await applied()
      await node()
      const repeated = await mustHave(sent)
      expect(appliedBefore, `The owner ended before it applied a command:\n${stdout}`).not.toEqual([])
      if (point.startsWith('log.after-page')) expect(repeated).toBeGreaterThan(0)
    },
  )

  test('applies thousands of commands once and in order on two nodes, despite owner and broker faults', {
    timeout: 900_000,
  }, async () => {
    const { node, way: proxy, send, applied, mustHave } = await scene()
    const nodes = new Map<string, Node>()
    const join = async (name: string): Promise<unknown> => nodes.set(name, await node({ HEADRACE_NODE_NAME: name }))
    await join('one')
    await join('two')
    const ownerSeenBy = async (node: Node): Promise<string | undefined> =>
      ((await get(`${node.url}/admin/nodes`)).body['nodes'] as NodeStatus[] | undefined)?.find(({ owner }) => owner)?.name
    const roles = async (): Promise<{ name: string; owner: Node; other: Node }> => {
      const name = await vi.waitUntil(() => ownerSeenBy(nodes.get('one') as Node), pollOptions)
      return { name, owner: nodes.get(name) as Node, other: nodes.get(name === 'one' ? 'two' : 'one') as Node }
    }
    const signal = ({ child }: Node, name: NodeJS.Signals): void => {
      for (const pid of [child.pid as number, ...partsOf(child.pid as number, 'owner')]) process.kill(pid, name)
    }
    const cutConnections = async (): Promise<void> => {
      // Drop the connections in the middle of requests and responses.
      let pieces = 0
      const stop = proxy.beforeEachPiece(() => ++pieces % 15 === 0 && proxy.drop())
      await pause(2_000).finally(stop)
    }
    const pauseBroker = async (): Promise<void> => {
      broker.pause()
      await pause(16_000)
      broker.resume()
    }
    const killOwner = async (): Promise<void> => {
      const { name, owner } = await roles()
      signal(owner, 'SIGKILL')
      await owner.ended
      await join(name)
    }
    // The paused owner resumes with unacknowledged messages, and does not yet know that another node has replaced it.
    const pauseOwner = async (): Promise<void> => {
      const { name, owner, other } = await roles()
      signal(owner, 'SIGSTOP')
      try {
        await expect.poll(() => ownerSeenBy(other), pollOptions).toBe(name === 'one' ? 'two' : 'one')
      } finally {
        signal(owner, 'SIGCONT')
      }
    }
    const faults = [...nightly([cutConnections, pauseBroker]), killOwner, pauseOwner, () => broker.restart({ hard: true })]
    const [counters, each] = [20, 400]
    const sent: LogEvent[] = []
    for (const fault of faults) {
      const more = steps(each, counters, 1 + sent.length / counters)
      const before = sent.length
      sent.push(...more)
      const sending = (async () => {
        for (let at = 0; at < more.length; at += 100) await send(more.slice(at, at + 100))
      })()
      await expect.poll(async () => (await applied()).length, { ...pollOptions, interval: 10 }).toBeGreaterThan(before)
      await Promise.all([fault(), sending])
    }
    await mustHave(sent)
  })
})
