/**
 * Tests the situations that a command can encounter in the command queue. The end-to-end guarantees of an app with a
 * command queue are tested in test/command-queue/queue.long.test.ts.
 */
import { join } from 'node:path'
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, waitForOutcome, createNotesApp, stateOf, sendCommand, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase, newVirtualHost } from '../../../test/support/shared-servers.ts'
import { checkedDefinition } from '../../app/definition.ts'
import { postgres, postgresQueue } from '../../entries/postgres.ts'
import { rabbitmqQueue } from '../../entries/rabbitmq.ts'
import { sqlite, sqliteQueue } from '../../entries/sqlite.ts'
import type { Home } from '../../home/contract.ts'
import { commitOf } from '../../../test/support/home/harness.ts'
import { openHome } from '../../home/open.ts'
import { z } from 'zod'
import { accept, type App, command, defineApp, HeadraceError } from '../../entries/index.ts'
import type { CommandMessage, Settled } from '../../link/contract.ts'
import type { QueueEngine, QueueTopic } from '../../components/queue/contract.ts'
import { partitionOf } from '../../components/queue/partition.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { validateCommand } from '../admission/validate.ts'
import type { WaitingCallers } from '../backlog/waiting-callers.ts'
import { Backlog } from '../backlog/backlog.ts'
import { CommandQueue } from './command-queue.ts'
import { ValidationFailures } from './validation-failures.ts'
import { InFlightCommands } from './in-flight-commands.ts'

interface Place {
  readonly engine: () => QueueEngine
  readonly topic: QueueTopic
}

const engines: Record<string, { readonly missing: string | null; readonly open: () => Promise<() => QueueEngine> }> = {
  sqlite: {
    missing: null,
    open: async () => {
      const file = join(temporaryFolder(), 'queue.sqlite')
      return () => sqliteQueue({ file })
    },
  },
  postgres: {
    missing: serverMissing('postgres'),
    open: async () => {
      const url = await newDatabase('postgres')
      return () => postgresQueue({ url })
    },
  },
  rabbitmq: {
    missing: serverMissing('rabbitmq'),
    open: async () => {
      const url = await newVirtualHost()
      return () => rabbitmqQueue({ url })
    },
  },
}

/** Creates a queue, and declares the command topic of the app 'notes'. */
async function place(name = 'sqlite', partitions = 2): Promise<Place> {
  const engine = await (engines[name] as (typeof engines)[string]).open()
  const client = engine()
  afterTest(() => client.close())
  const topic = await client.declare({ name: 'notes.commands', partitions, groups: ['apply'], messagesMax: 10_000 })
  return { engine, topic }
}

/** Returns a key that maps to the given partition. */
const keyIn = (partition: number): string => ['a', 'b', 'c', 'd', 'e'].find((key) => partitionOf(key, 2) === partition) as string

const message = (id: string, input: unknown, { key = 'another', type = 'note.run' } = {}) => ({
  partition: partitionOf(key, 2),
  key,
  id,
  headers: { type },
  body: JSON.stringify(input),
  publishedAt: Date.now(),
  availableAt: null,
})

const deadLettersOf = async ({ topic }: Place): Promise<string[]> =>
  (await topic.deadLetters({ group: 'apply', limit: 1_000 })).map(({ message, reason }) => `${message.id}: ${reason.code}`)

const acknowledged = ({ topic }: Place): Promise<void> =>
  expect.poll(async () => (await topic.counts('apply')).reduce((sum, { depth }) => sum + depth, 0)).toBe(0)

interface TextInput {
  readonly key: string
  readonly text: string
}

/**
 * Starts an app whose command input is validated by the asynchronous function `validateText`. The app records the text
 * of each applied command in `applied`.
 */
async function checking(
  { engine }: Place,
  validateText: (text: string) => Promise<void>,
): Promise<{ readonly app: App; readonly applied: string[] }> {
  const applied: string[] = []
  const input: StandardSchemaV1<TextInput> = {
    '~standard': {
      version: 1,
      vendor: 'test',
      async validate(value) {
        await validateText((value as TextInput).text)
        return { value: value as TextInput }
      },
    },
  }
  const say = command('say', {
    input,
    key: ({ key }) => key,
    run({ input: { text } }) {
      applied.push(text)
      return accept()
    },
  })
  const app = defineApp({ name: 'notes', commands: [say], dataDir: temporaryFolder(), retryBaseMs: 5, retryMaxMs: 20, queuePartitions: 2 })
  afterTest(() => app.stop())
  await app.start({ queue: engine() })
  return { app, applied }
}

for (const [name, { missing }] of Object.entries(engines)) {
  describe.skipIf(missing !== null)(`commands in a queue in ${name}${missing === null ? '' : ` (${missing})`}`, () => {
    it('stay in the queue if the app stops before they are applied', async () => {
      const at = await place(name)
      const sent = Array.from({ length: 200 }, (_, value) => message(`m-${value}`, { key: 'k', value }, { key: keyIn(value % 2) }))
      const keyless = Array.from({ length: 50 }, (_, value) => ({
        ...message(`s-${value}`, { key: 's', value: 1_000 }),
        partition: -1,
        key: '',
      }))
      await at.topic.append([...sent, ...keyless])
      const options = { queuePartitions: 2, queueLeaseTtlMs: 500, retryBaseMs: 5, retryMaxMs: 20 }
      const first = createNotesApp(options)
      afterTest(() => first.app.stop())
      await first.app.start({ queue: at.engine() })
      await expect.poll(() => first.effects().length, { interval: 1 }).toBeGreaterThan(0)
      await first.app.stop()
      expect(await deadLettersOf(at)).toEqual([])
      const second = createNotesApp({ ...options, dataDir: first.dataDir })
      afterTest(() => second.app.stop())
      await second.app.start({ queue: at.engine() })
      await expect.poll(() => second.effects().length).toBe(250)
      const values = second.effects().map(({ value }) => value)
      // Messages are ordered within each partition. Messages without a key have no defined order.
      for (const from of [0, 1]) {
        const own = values.filter((value) => value < 200 && value % 2 === from)
        expect(own).toEqual([...own].sort((a, b) => a - b))
      }
      expect(await deadLettersOf(at)).toEqual([])
    })

    it('wait while their validation throws, and stay ahead of the later commands of their key', async () => {
      const at = await place(name)
      let isUnavailable = true
      const validated: string[] = []
      const { app, applied } = await checking(at, async (text) => {
        validated.push(text)
        if (isUnavailable && text !== 'other') throw new Error('the database of the check is away')
      })
      const say = (text: string, key: string) => message(text, { key, text }, { key, type: 'say' })
      await at.topic.append([say('one', 'a'), say('two', 'a'), say('three', 'a'), say('other', 'b')])
      await waitForOutcome(app, 'say', 'other', AbortSignal.timeout(20_000))
      await expect.poll(() => validated.filter((text) => text === 'one').length).toBeGreaterThan(2)
      expect(applied).toEqual(['other'])
      expect((await stateOf(app, 'say', 'two')).state).toBe('pending')
      isUnavailable = false
      await expect.poll(() => applied).toEqual(['other', 'one', 'two', 'three'])
      await acknowledged(at)
      expect(await deadLettersOf(at)).toEqual([])
    })
  })
}

describe('a command in a queue', () => {
  it('waits for capacity in the partition of its key', async () => {
    const at = await place()
    const n = createNotesApp({ queuePartitions: 2, waitingCommandsMax: 1 })
    afterTest(() => n.app.stop())
    await n.app.start({ queue: at.engine() })
    const open = await n.hold()
    // The command that blocks the owner fills one of the partitions. The next message has a key that maps to that full partition,
    // but it is published to a different partition.
    const full = partitionOf('gate hold', 2)
    const moves = { ...message('moves', { key: keyIn(full), value: 1 }), partition: -1, key: '' }
    expect(await at.topic.append([moves])).toEqual(['kept'])
    await expect.poll(async () => (await stateOf(n.app, 'note.run', 'moves')).state).toBe('pending')
    await open()
    expect(await waitForOutcome(n.app, 'note.run', 'moves', AbortSignal.timeout(20_000))).toMatchObject({ status: 'committed' })
    expect(await deadLettersOf(at)).toEqual([])
  })

  it('is applied from the wrong partition if its own partition is also full', async () => {
    const at = await place()
    const misplaced = [0, 1].map((partition) =>
      message(`m-${partition}`, { key: keyIn(1 - partition), value: 1 }, { key: keyIn(partition) }),
    )
    await at.topic.append(misplaced)
    const n = createNotesApp({ queuePartitions: 2, waitingCommandsMax: 1 })
    afterTest(() => n.app.stop())
    await n.app.start({ queue: at.engine() })
    await acknowledged(at)
    expect(n.effects().length).toBe(2)
    expect(await deadLettersOf(at)).toEqual([])
  })

  const missing = serverMissing('postgres')
  it.skipIf(missing !== null)(
    `waits in home for a node that knows its name, and blocks no other command in the queue${skipSuffix(missing)}`,
    async () => {
      const at = await place('sqlite', 1)
      const url = await newDatabase('postgres')
      const applied: string[] = []
      const version = async (...names: string[]): Promise<App> => {
        const book = postgres('book', { url, schema: 'create table if not exists note (n integer primary key)' })
        const participant = await book.connect()
        await participant.migrate()
        await participant.close()
        const run = (name: string) => () => {
          applied.push(name)
          return accept()
        }
        const commands = names.map((name) => command(name, { input: z.object({}), key: () => name, databases: { book }, run: run(name) }))
        const app = defineApp({ name: 'notes', commands, dataDir: temporaryFolder(), queuePartitions: 1, retryBaseMs: 5, retryMaxMs: 20 })
        afterTest(() => app.stop())
        await app.start({ queue: at.engine() })
        return app
      }
      await at.topic.setPaused('apply', true)
      const newer = await version('old', 'new')
      for (const name of ['new', 'old']) await sendCommand(newer, name, {}, { id: name }).persisted()
      await newer.stop()
      // No node has accepted this command, and its name is misspelled.
      await at.topic.append([{ ...message('typo', {}, { type: 'odl' }), partition: 0 }])
      await at.topic.setPaused('apply', false)
      const older = await version('old')
      await acknowledged(at)
      expect(applied).toEqual(['old'])
      expect(await deadLettersOf(at)).toEqual(['typo: command-unknown'])
      await older.stop()
      const again = await version('old', 'new')
      expect(await waitForOutcome(again, 'new', 'new', AbortSignal.timeout(20_000))).toMatchObject({ status: 'committed' })
    },
  )

  it('is validated again concurrently with the rest of its batch, if it was accepted but its input is now refused', async () => {
    const at = await place()
    const calls = new Map<string, number>()
    const delivered = Promise.withResolvers<void>()
    const together = Promise.withResolvers<void>()
    const { app, applied } = await checking(at, async (text) => {
      const times = (calls.get(text) ?? 0) + 1
      calls.set(text, times)
      const all = ['b', 'c', 'd'].every((each) => (calls.get(each) ?? 0) >= times)
      if (times === 2) {
        if (all) delivered.resolve()
        throw new HeadraceError('input-invalid')
      }
      if (times < 3) return
      // The validation of the first command keeps the owner busy until the other commands have been delivered.
      if (text === 'a') return delivered.promise
      if (all) together.resolve()
      await together.promise
    })
    await at.topic.setPaused('apply', true)
    for (const text of ['a', 'b', 'c', 'd']) await sendCommand(app, 'say', { key: text, text }, { id: text }).persisted()
    await at.topic.setPaused('apply', false)
    await expect.poll(() => applied.length).toBe(4)
    expect([...calls.values()]).toEqual([3, 3, 3, 3])
    expect(await deadLettersOf(at)).toEqual([])
  })

  it('does not prevent the owner from stopping while the queue server does not respond', async () => {
    const at = await place()
    const engine = at.engine()
    const { topic } = at
    const silent = Promise.withResolvers<void>()
    let calls = 0
    const call = (): Promise<void> => {
      calls += 1
      return silent.promise
    }
    const { lease } = topic
    topic.lease = async (options) => {
      const acquired = await lease.call(topic, options)
      return acquired && Object.assign(acquired, { acknowledge: call, release: call })
    }
    engine.declare = async () => topic
    const n = createNotesApp({ queuePartitions: 2 })
    afterTest(() => n.app.stop())
    afterTest(silent.resolve)
    await n.app.start({ queue: engine })
    await topic.append([
      message('keyed', { key: 'a', value: 1 }),
      { ...message('keyless', { key: 'a', value: 2 }), partition: -1, key: '' },
    ])
    await expect.poll(() => n.effects().length).toBe(2)
    await expect.poll(() => calls).toBeGreaterThan(1)
    expect(await withTimeout(n.app.stop(), 20_000)).not.toBe(timedOut)
  })

  it('waits at most a minute while all validations of its name throw, and counts attempts again after one succeeds', () => {
    const checks = new ValidationFailures()
    for (const now of [0, 10_000, 60_000]) expect(checks.recordFailure('say', 'one', now)).toBe(0)
    expect(checks.recordFailure('say', 'one', 60_001)).toBe(Number.POSITIVE_INFINITY)
    checks.recordSuccess('say', 'two')
    expect(checks.recordFailure('say', 'one', 60_002)).toBe(1)
  })

  it('waits for its validation again in a new outage that begins long after the previous outage', () => {
    const checks = new ValidationFailures()
    checks.recordFailure('say', 'one', 0)
    checks.remove('one')
    expect(checks.recordFailure('say', 'two', 3_600_000)).toBe(0)
  })

  it('waits for capacity if it is a line of a bulk request, and stays in order', async () => {
    const n = createNotesApp({ inFlightMax: 2, queuePartitions: 2 })
    afterTest(() => n.app.stop())
    await n.app.start({ queue: (await place()).engine() })
    const line = (value: number) => sendCommand(n.app, 'note.run', { key: 'a', value }, { id: `l${value}`, patient: true })
    const values = [0, 1, 2, 3, 4, 5]
    const lines = values.map(line)
    expect(await stateOf(n.app, 'note.run', 'l5')).toEqual({ state: 'pending' })
    await Promise.all(lines.map(({ outcome }) => outcome))
    expect(n.effects().map(({ value }) => value)).toEqual(values)
    const [, , last] = [6, 7, 8].map(line)
    await n.app.stop()
    await expect(last?.outcome).rejects.toMatchObject({ code: 'stopping' })
  })

  it('stays in flight while unconfirmed, until a later message is confirmed and its partition is empty', () => {
    const stopped = new AbortController().signal
    const inFlight = new InFlightCommands({ home: {} as Home, callers: {} as WaitingCallers, retryBaseMs: 1, retryMaxMs: 1, stopped })
    const poll = (): void => inFlight.beginDepthPoll()(() => 0)
    inFlight.begin('sent', 'digest')
    inFlight.markUnconfirmed('sent', 1)
    poll()
    inFlight.markConfirmed(0)
    poll()
    expect(inFlight.has('sent')).toBe(true)
    inFlight.markConfirmed(1)
    poll()
    expect(inFlight.has('sent')).toBe(false)
  })

  it('is looked up in home again if it is resent during a lookup', async () => {
    const lookups: PromiseWithResolvers<Map<string, never>>[] = []
    const outcomes = () => lookups[lookups.push(Promise.withResolvers()) - 1]?.promise
    const home = { waitingAmong: async () => new Map(), outcomes } as unknown as Home
    const inFlight = new InFlightCommands({
      home,
      callers: {} as WaitingCallers,
      retryBaseMs: 1,
      retryMaxMs: 1,
      stopped: new AbortController().signal,
    })
    inFlight.markDuplicate('sent')
    await expect.poll(() => lookups.length).toBe(1)
    inFlight.markDuplicate('sent')
    lookups[0]?.resolve(new Map<string, never>())
    await expect.poll(() => lookups.length).toBe(2)
  })

  it('becomes a dead letter if its validation throws while other commands pass, and blocks no other command', async () => {
    const at = await place()
    const { applied } = await checking(at, async (text) => {
      if (text === 'bad') throw new Error('no text for it')
    })
    const textMessage = (text: string) => message(text, { key: 'a', text }, { key: 'a', type: 'say' })
    const keyless = (text: string) => ({ ...textMessage(text), partition: -1, key: '' })
    await at.topic.append([textMessage('bad'), textMessage('one'), textMessage('two')])
    await expect.poll(() => applied).toEqual(['one', 'two'])
    await at.topic.append([{ ...keyless('bad'), id: 'keyless' }, keyless('three'), keyless('four')])
    await expect.poll(() => applied).toEqual(['one', 'two', 'three', 'four'])
    await acknowledged(at)
    expect(await deadLettersOf(at)).toEqual(['bad: handler-failed', 'keyless: handler-failed'])
  })

  it('is reported as pending at every moment until it has an outcome', async () => {
    const at = await place()
    const n = createNotesApp({ queuePartitions: 2, does: ({ value }) => (value === 1 ? 'throw' : 'accept'), retries: 2, retryBaseMs: 5 })
    afterTest(() => n.app.stop())
    await n.app.start({ queue: at.engine() })
    await expect.poll(async () => (await stateOf(n.app, 'note.run', 'never')).state).toBe('unknown')
    const seen = new Set<string>()
    for (const value of [0, 1]) {
      const receipt = n.app.enqueue(n.run, { key: 'a', value }, { id: `id-${value}` })
      for (let state = ''; state !== 'done'; seen.add(state)) {
        state = (await stateOf(n.app, 'note.run', `id-${value}`)).state
        await new Promise(setImmediate)
      }
      await receipt
    }
    expect([...seen].sort()).toEqual(['done', 'pending'])
  })

  it('is also reported as pending by the next owner before the queue delivers it', async () => {
    const at = await place()
    await at.topic.setPaused('apply', true)
    const first = createNotesApp({ queuePartitions: 2 })
    afterTest(() => first.app.stop())
    await first.app.start({ queue: at.engine() })
    await first.app.enqueue(first.run, { key: 'a', value: 1 }, { id: 'kept' })
    await first.app.stop()
    const second = createNotesApp({ queuePartitions: 2, dataDir: first.dataDir })
    afterTest(() => second.app.stop())
    await second.app.start({ queue: at.engine() })
    // Keep checking for longer than an owner needs to conclude that the queue has nothing to deliver.
    const until = performance.now() + 800
    while (performance.now() < until) {
      expect((await stateOf(second.app, 'note.run', 'kept')).state).toBe('pending')
      await new Promise(setImmediate)
    }
    await at.topic.setPaused('apply', false)
    expect(await waitForOutcome(second.app, 'note.run', 'kept', AbortSignal.timeout(20_000))).toMatchObject({ status: 'committed' })
    await expect.poll(async () => (await stateOf(second.app, 'note.run', 'never')).state).toBe('unknown')
  })

  it('is reported as unknown again after it was sent twice and its outcome has expired', async () => {
    const at = await place()
    const n = createNotesApp({ queuePartitions: 2, outcomeRetentionMs: 1_000 })
    afterTest(() => n.app.stop())
    await n.app.start({ queue: at.engine() })
    const open = await n.hold()
    const twice = [n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'twice' })]
    // `inFlight` counts each waiting caller and each delivered command. So a count of 4 means that the queue has delivered the
    // first copy, which now waits behind the command that blocks the owner.
    await expect.poll(async () => (await n.app.status()).inFlight).toBe(4)
    twice.push(n.app.submit(n.run, { key: 'a', value: 1 }, { id: 'twice' }))
    await expect.poll(async () => (await n.app.status()).inFlight).toBe(5)
    await open()
    await Promise.all(twice)
    await expect.poll(async () => (await stateOf(n.app, 'note.run', 'twice')).state).toBe('unknown')
  })

  it('that is resent while home is unavailable gets its outcome as soon as home recovers', async () => {
    const at = await place()
    const dataDir = temporaryFolder()
    const book = sqlite('book', { schema: 'create table if not exists t (n integer primary key)' })
    const note = command('note', { input: z.object({}), key: () => 'a', databases: { book }, run: () => accept() })
    const definition = checkedDefinition({ name: 'notes', commands: [note], dataDir, queuePartitions: 2, retryBaseMs: 1 }, {})
    const { options, databases, commands } = definition
    const home = await openHome({ ...options, app: 'notes', dataDir, databases, home: 'book', queue: null })
    afterTest(() => home.close())
    let isUnavailable = 3
    const failing: Home = Object.create(home, {
      outcomes: {
        value: async (ids: string[]) => {
          if (isUnavailable-- > 0) throw new HeadraceError('engine-unavailable')
          return home.outcomes(ids)
        },
      },
      waitingAmong: { value: (ids: string[]) => home.waitingAmong(ids) },
    }) as Home
    const backlog = new Backlog({
      limits: options,
      commands,
      firstPosition: 1,
      counts: await home.counts(),
      liveCounts: home.liveCounts,
      blocked: [],
    })
    // Pause the deliveries. The command then stays in the queue, while its outcome is in home.
    await at.topic.setPaused('apply', true)
    const queue = await CommandQueue.open(at.engine(), { definition, backlog, home: failing, checkOwnership: undefined, watch: undefined })
    afterTest(() => queue.close())
    const sent: CommandMessage = {
      command: 'note',
      tenant: 'default',
      id: 'once',
      caller: '',
      input: '{}',
      traceparent: undefined,
      patient: false,
      prompt: false,
      again: false,
      suspect: false,
    }
    const checked = await validateCommand(commands, options, sent)
    const take = (): Promise<Settled> => {
      const { promise, resolve, reject } = Promise.withResolvers<Settled>()
      queue.add(checked, sent, { settled: resolve, kept: () => {}, refused: reject })
      return promise
    }
    void take()
    const { id, digest } = checked
    await commitOf(home, { position: 1, outcomes: [{ id, status: 'committed', digest, body: '{}', position: 1, at: Date.now() }] })
    expect(await take()).toMatchObject({ status: 'committed' })
    expect(isUnavailable).toBeLessThan(0)
  })
})
