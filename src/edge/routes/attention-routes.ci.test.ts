import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, createNotesApp, type NotesOptions, sendCommand, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { type MemoryOptions, MemoryParticipant, MemoryStore } from '../../entries/memory.ts'
import { sqliteQueue, sqliteSagaLog } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { componentOperations } from '../../operate/attention/component-attention.ts'
import type { Operations } from '../../link/contract.ts'
import { forward } from '../../link/forward.ts'
import { createQueue } from '../../components/queue/index.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { openCoordinator } from '../../components/transaction/coordinator/coordinator.ts'
import { processClock } from '../../components/transaction/clock.ts'
import { createCoordinator, createOrchestrator, defineSaga } from '../../components/transaction/index.ts'
import { patiently, serveAttention } from '../../../test/support/edge/routes/attention-client.ts'

/** Starts an app whose notes fail while `fault.isOn` is true. */
async function failingNotes(options: NotesOptions = {}, replaced: Partial<Operations> = {}) {
  const fault = { isOn: true }
  const notes = createNotesApp({ does: () => (fault.isOn ? 'throw' : 'accept'), retries: 0, ...options })
  const app = await startForTest(notes.app)
  const link = forward(() => app.link)
  const admin = await serveAttention({ ...link, identity: null, operations: { ...link.operations, ...replaced } })
  return { ...notes, fault, admin, send: (key: string, value: number) => sendCommand(app, 'note.run', { key, value }) }
}

function closedAfterTest<T extends { close(): Promise<void> }>(component: T): T {
  afterTest(() => component.close())
  return component
}

async function queueWithDeadMail(file: string, body: unknown) {
  const queue = closedAfterTest(createQueue({ engine: sqliteQueue({ file }) }))
  const mail = await queue.declare('mail', { partitions: 1 })
  await queue.producer.publish('mail', body)
  const consumption = await queue.consumer.run('mail', () => Promise.reject(new Error('SMTP is down')), { retries: 0 })
  await expect.poll(() => mail.deadLetters(), patiently).toHaveLength(1)
  await consumption.close()
  return mail
}

test('lists all six kinds when nothing waits, and refuses bad requests', async () => {
  const { admin } = await failingNotes()
  const kinds = ['dead-letter', 'blocked-key', 'dead-event', 'dead-message', 'transaction', 'saga']
  const bodies = [
    { kind: 'constructor', action: 'drop', refs: [] },
    { kind: 'saga', action: 'drop', refs: [] },
    { kind: 'dead-letter', action: 'drop', refs: [1] },
    { kind: 'dead-letter', action: 'drop', refs: Array(1_001).fill('') },
  ]

  expect(await admin.groups()).toEqual(kinds.map((kind) => ({ kind, total: 0, isComplete: true, items: [], errors: [] })))
  expect((await admin.send('attention?limit=1001')).status).toBe(400)
  for (const body of bodies) expect((await admin.send('attention', body)).status).toBe(400)
  for (const kind of ['dead-letter', 'dead-event', 'dead-message'] as const)
    expect(await admin.act(kind, 'drop', [{ ref: '%' }, { ref: 'letter/x' }])).toEqual(['failed', 'failed'])
})

test('redrives more dead letters than fit into a batch in the order of their key, whatever the order of the refs', async () => {
  const { admin, send, fault, effects } = await failingNotes({ batchCommandsMax: 2 })
  for (const value of [1, 2, 3, 4, 5]) await send('a', value).outcome
  const items = await admin.items('dead-letter', 5)
  fault.isOn = false

  expect(items[0]).toMatchObject({ name: 'note.run', code: 'handler-failed', commandRef: `note.run/default/${items[0]?.id}` })
  expect(await admin.group('dead-letter', 2)).toMatchObject({ total: 5, items: items.slice(0, 2) })
  expect(await admin.act('dead-letter', 'redrive', items.toReversed())).toEqual(Array(5).fill('done'))
  await expect.poll(() => effects().map(({ value }) => value), patiently).toEqual([1, 2, 3, 4, 5])
})

test('neither drops nor redrives a dead letter that has failed again since it was listed', async () => {
  const { admin, send } = await failingNotes()
  await send('a', 1).outcome
  const stale = await admin.items('dead-letter', 1)
  await expect.poll(() => Date.now()).toBeGreaterThan(stale[0]?.at ?? 0)
  await admin.act('dead-letter', 'redrive', stale)
  const fresh = await admin.items('dead-letter', 1)

  expect([await admin.act('dead-letter', 'drop', stale), await admin.act('dead-letter', 'redrive', stale)]).toEqual([['gone'], ['gone']])
  expect(await admin.act('dead-letter', 'drop', [...stale, ...fresh])).toEqual(['gone', 'done'])
})

test('says which dead letter blocks a key, and unblocks the key by dropping that letter', async () => {
  const { admin, send, fault, effects } = await failingNotes({ onDeadLetter: 'block' })
  await send('a', 1).outcome
  await send('a', 2).persisted()
  fault.isOn = false
  const blocked = { id: 'a', message: expect.stringMatching(/1 command is waiting.*note 1 is poisoned/), actions: ['redrive', 'drop'] }

  await expect.poll(() => admin.items('blocked-key', 1), patiently).toMatchObject([blocked])
  expect(await admin.act('blocked-key', 'drop', await admin.items('blocked-key', 1))).toEqual(['done'])
  await expect.poll(() => effects().map(({ value }) => value), patiently).toEqual([2])
  expect(await admin.group('blocked-key', 0)).toMatchObject({ total: 0 })
})

test('neither counts nor lists a key that waits for its retry', async () => {
  const { admin, send, app } = await failingNotes({ retries: 100, retryBaseMs: 60_000, retryMaxMs: 60_000 })
  await send('a', 1).persisted()
  await expect.poll(() => app.deadLetters.blockedKeys(), patiently).toHaveLength(1)

  for (const limit of [0, 10]) expect(await admin.group('blocked-key', limit)).toMatchObject({ total: 0, isComplete: true, items: [] })
})

test('reads no item when only the totals are requested', async () => {
  const read = vi.fn(async () => [])
  const { admin, send } = await failingNotes({ onDeadLetter: 'block' }, { deadLetters: read, blockedKeys: read, deadEvents: read })
  await send('a', 1).outcome

  expect((await admin.groups(0)).map(({ total }) => total)).toEqual([1, 1, 0, 0, 0, 0])
  expect(read).not.toHaveBeenCalled()
})

test("lists and drops the app's dead events", async () => {
  const emit = [{ topic: 'mail', message: 1 }]
  const buy = command('buy', { input: z.object({}), key: () => 'k', run: () => accept(null, { emit }) })
  const queue = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
  const declare = queue.declare.bind(queue)
  const append = async ([first]: readonly { id: string }[]) =>
    Promise.reject(new HeadraceError('message-too-large', undefined, { details: { id: first?.id } }))
  queue.declare = async (options) => Object.assign(await declare(options), { append })
  const app = await startForTest(
    defineApp({ name: 'shop', commands: [buy], dataDir: temporaryFolder(), events: { topics: { mail: {} }, queue } }),
  )
  const admin = await serveAttention(app.link)
  await app.submit(buy, {})
  const items = await admin.items('dead-event', 1)

  expect(items).toMatchObject([{ name: 'mail', code: 'message-too-large' }])
  expect([await admin.act('dead-event', 'drop', items), await admin.act('dead-event', 'drop', items)]).toEqual([['done'], ['gone']])
})

test('lists a dead message once if two queues have its topic open, and tells topics of the same name apart', async () => {
  const { admin } = await failingNotes()
  const [file, otherFile] = [join(temporaryFolder(), 'queue.sqlite'), join(temporaryFolder(), 'queue.sqlite')]
  const [mail, otherMail] = [await queueWithDeadMail(file, 'x'.repeat(5_000)), await queueWithDeadMail(otherFile, 'other')]
  await closedAfterTest(createQueue({ engine: sqliteQueue({ file }) })).topic('mail')
  const items = await admin.items('dead-message', 2)

  expect(items.map(({ payload }) => payload?.length)).toEqual([4_000, 7])
  expect(await admin.group('dead-message', 1)).toMatchObject({ total: 2, items: [{ name: 'mail', message: 'SMTP is down' }] })
  expect(await admin.act('dead-message', 'drop', items.slice(1))).toEqual(['done'])
  expect([(await mail.deadLetters()).length, (await otherMail.deadLetters()).length]).toEqual([1, 0])
  expect(await admin.act('dead-message', 'redrive', items)).toEqual(['done', 'gone'])
  expect(await mail.peek()).toHaveLength(1)
})

test('reports only one of two concurrent actions on a dead message as done', async () => {
  const mail = await queueWithDeadMail(join(temporaryFolder(), 'queue.sqlite'), 1)
  const { componentAttention, actOnComponents } = componentOperations()
  const refs = (await componentAttention(1)).flatMap(({ items }) => items.map(({ ref }) => ref))
  const results = await Promise.all((['redrive', 'drop'] as const).map((action) => actOnComponents({ kind: 'dead-message', action, refs })))

  expect(results.flat().map(({ end }) => end)).toEqual((await mail.peek()).length === 1 ? ['done', 'gone'] : ['gone', 'done'])
})

test("lists the dead messages of the app's command queue", async () => {
  const file = join(temporaryFolder(), 'queue.sqlite')
  const { admin } = await failingNotes({ queue: sqliteQueue({ file }) } as NotesOptions)
  const sender = createQueue({ engine: sqliteQueue({ file }) })
  await sender.producer.publish('notes.commands', 'not a command')
  await sender.close()

  expect(await admin.items('dead-message', 1)).toMatchObject([{ name: 'notes.commands' }])
})

async function parkedPayment() {
  const fault = { isOn: true }
  const charge = async () => (fault.isOn ? Promise.reject(new Error('PSP is down')) : null)
  const pay = defineSaga('pay', { input: z.object({}), steps: (s) => s.step('charge', { final: true, retriesMax: 0, do: charge }) })
  const log = closedAfterTest(sqliteSagaLog({ file: join(temporaryFolder(), 'sagas.sqlite') }))
  const sagas = closedAfterTest(createOrchestrator({ deployment: 'shop', log, runs: [pay] }))
  await (await sagas.start(pay, 'order/1', {})).wait()
  return { fault, log, end: () => sagas.wait(pay, 'order/1') }
}

test('redrives a parked saga, unless it was parked again since it was listed', async () => {
  const { admin } = await failingNotes()
  const { fault, end } = await parkedPayment()
  const stale = await admin.items('saga', 1)
  await admin.act('saga', 'redrive', stale)
  await end()
  fault.isOn = false

  expect(stale).toMatchObject([{ name: 'pay', id: 'order/1', message: expect.stringContaining('PSP is down') }])
  expect(await admin.act('saga', 'redrive', [...stale, ...(await admin.items('saga', 1))])).toEqual(['gone', 'done'])
  expect(await end()).toMatchObject({ status: 'completed' })
})

const coordinatorOptions = {
  deployment: 'shop',
  recovery: false,
  graceMs: 0,
  retriesMax: 0,
  closeTimeoutMs: 0,
  settleWaitMs: 20,
  phase2WaitMs: 20,
}
const connect = (stores: readonly MemoryStore[], fault: MemoryOptions['fault'] = () => null) =>
  stores.map((store) => new MemoryParticipant(store.name, store, { tables: {}, fault }))
const coordinatorOf = async (databases: MemoryParticipant[]) =>
  closedAfterTest(await createCoordinator({ ...coordinatorOptions, databases }))

/** Leaves a transaction prepared in `branch`, as a process does that dies before its decision (`commit`) or after it. */
async function abandonTransaction(diesAt: 'commit' | 'commitPrepared') {
  const stores = ['stock', 'wallet'].map((name) => new MemoryStore(name, { t: { key: 'id', rows: [{ id: 'x', n: 1 }] } }))
  const dying: MemoryParticipant[] = connect(stores, (call) => {
    if (call !== diesAt) return null
    for (const each of dying) each.kill()
    return 'lost-before'
  })
  const first = await coordinatorOf(dying)
  await first
    .transaction({}, (tx) => Promise.all(stores.map(({ name }) => tx.database(name).addMany('t', 'id', [{ id: 'x', n: 1 }]))))
    .catch(() => undefined)
  await first.close()
  const [home, branch] = stores as [MemoryStore, MemoryStore]
  return { stores, home, branch, gid: [...branch.prepared.keys()][0] as string }
}

async function undecidedTransaction() {
  const abandoned = await abandonTransaction('commit')
  await coordinatorOf(connect(abandoned.stores))
  return abandoned
}

test('offers only the verdict that the evidence allows for a transaction in doubt', async () => {
  const { admin } = await failingNotes()
  const { stores } = await undecidedTransaction()
  const items = await admin.items('transaction', 1)

  expect(items).toMatchObject([{ code: 'undecided', actions: ['abort'] }])
  expect([await admin.act('transaction', 'commit', items), await admin.act('transaction', 'abort', items)]).toEqual([['failed'], ['done']])
  expect(stores.map(({ prepared }) => prepared.size)).toEqual([0, 0])
})

test('does not report a coordinator as healthy while one of its databases is away', async () => {
  const { admin } = await failingNotes()
  const databases = [new MemoryParticipant('stock', new MemoryStore('stock', {}), { tables: {}, fault: () => 'lost-before' })]
  await closedAfterTest(await createCoordinator({ deployment: 'shop', databases, recovery: false })).recover()

  expect(await admin.group('transaction', 0)).toMatchObject({ isComplete: false, errors: [expect.stringContaining("'stock'")] })
  expect(await admin.problems()).toMatchObject([{ check: 'in-doubt', level: 'unknown' }])
})

test('commits a transaction whose decision is to commit', async () => {
  const { admin } = await failingNotes()
  const { stores, branch } = await abandonTransaction('commitPrepared')
  await coordinatorOf(connect(stores))
  const items = await admin.items('transaction', 1)

  expect(items).toMatchObject([{ code: 'unfinished', actions: ['commit'] }])
  for (const [action, end] of [
    ['abort', 'failed'],
    ['forget', 'failed'],
    ['commit', 'done'],
    ['commit', 'gone'],
  ] as const)
    expect(await admin.act('transaction', action, items)).toEqual([end])
  expect(branch.rows('t')).toEqual([{ id: 'x', n: 2 }])
})

test('forgets a transaction that was ended by hand', async () => {
  const { admin } = await failingNotes()
  const { stores, home, branch, gid } = await abandonTransaction('commitPrepared')
  branch.endPrepared(gid, 'aborted')
  await (await coordinatorOf(connect(stores))).recover()
  const items = await admin.items('transaction', 1)

  expect(items).toMatchObject([{ code: 'heuristic', actions: ['forget'] }])
  expect([await admin.act('transaction', 'commit', items), await admin.act('transaction', 'forget', items)]).toEqual([['failed'], ['done']])
  expect([home.decisions.has(gid), (await admin.group('transaction')).total]).toEqual([false, 0])
})

test("lists an app's transaction that was ended by hand, however long ago recovery last finished a pass", async () => {
  const { admin } = await failingNotes()
  const { stores, branch, gid } = await abandonTransaction('commitPrepared')
  branch.endPrepared(gid, 'aborted')
  const clock = { ...processClock, now: () => 0 }
  await closedAfterTest(await openCoordinator({ ...coordinatorOptions, databases: connect(stores), clock }, { isOfApp: true })).recover()
  clock.now = () => 60_000

  expect(await admin.group('transaction')).toMatchObject({ items: [{ code: 'heuristic', actions: [] }] })
})

test("offers no action without the transaction's home, and prefers the view of a coordinator that has home", async () => {
  const { admin } = await failingNotes()
  const { stores, branch } = await abandonTransaction('commit')
  await coordinatorOf(connect([branch]))
  const items = await admin.items('transaction', 1)

  expect(items).toMatchObject([{ code: 'home-unknown', actions: [], message: expect.stringContaining('headrace tx resolve') }])
  expect([await admin.act('transaction', 'commit', items), branch.prepared.size]).toEqual([['failed'], 1])
  await coordinatorOf(connect(stores))
  expect(await admin.items('transaction', 1)).toMatchObject([{ code: 'undecided', actions: ['abort'] }])
})

test('queries the databases only about the transactions in doubt, however many decisions are stored', async () => {
  const { admin } = await failingNotes()
  const { stores, home, gid } = await abandonTransaction('commit')
  for (let number = 1_000; number < 1_200; number++) home.decideAbort(gid.replace(/[0-9a-z]+$/, String(number)), ['stock', 'wallet'])
  const onCall = vi.fn(() => null)
  await coordinatorOf(connect(stores, onCall))

  expect(await admin.act('transaction', 'abort', await admin.items('transaction', 1))).toEqual(['done'])
  expect(onCall.mock.calls.length).toBeLessThan(100)
})

test('starts no further read of a topic, a saga log or a coordinator until the last read has ended', async () => {
  const { promise, resolve } = Promise.withResolvers<never[]>()
  const [groups, census, prepared] = [vi.fn(() => promise), vi.fn(() => promise), vi.fn(() => promise)]
  const engine = sqliteQueue({ file: join(temporaryFolder(), 'queue.sqlite') })
  const declare = engine.declare.bind(engine)
  engine.declare = async (options) => Object.assign(await declare(options), { groups })
  await closedAfterTest(createQueue({ engine })).declare('mail')
  Object.assign((await parkedPayment()).log, { census })
  await coordinatorOf(connect([new MemoryStore('stock', {})]).map((each) => Object.assign(each, { prepared })))
  const { componentAttention } = componentOperations()
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  try {
    for (const limit of [0, 0, 50]) {
      const [found] = await Promise.all([
        componentAttention(limit),
        vi.runOnlyPendingTimersAsync().then(() => vi.advanceTimersByTimeAsync(10_000)),
      ])
      expect(found.flatMap(({ errors }) => errors)).toEqual(Array(3).fill(expect.stringContaining('No response')))
    }
    expect([groups, census, prepared].map(({ mock }) => mock.calls.length)).toEqual([1, 1, 1])
  } finally {
    vi.useRealTimers()
    resolve([])
  }
  expect(await componentAttention(0)).toEqual([])
})

test('the doctor reports a dead message, a parked saga and a transaction in doubt, until they are dealt with', async () => {
  const { admin } = await failingNotes()
  await queueWithDeadMail(join(temporaryFolder(), 'queue.sqlite'), 1)
  const { fault } = await parkedPayment()
  await undecidedTransaction()
  fault.isOn = false

  expect(await admin.problems()).toMatchObject([
    { check: 'in-doubt', level: 'error', found: "1 transaction in doubt in the deployment 'shop'." },
    { check: 'dead-messages', level: 'error', found: "1 dead message in the topic 'mail', for the group 'default'." },
    { check: 'parked-sagas', level: 'error', found: "1 parked run of 'saga/pay'." },
  ])
  for (const { kind, items } of await admin.groups()) if (items[0]) await admin.act(kind, items[0].actions.at(-1) ?? 'drop', items)
  expect(await admin.problems()).toEqual([])
})
