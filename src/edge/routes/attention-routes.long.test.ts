import { fileURLToPath } from 'node:url'
import Fastify from 'fastify'
import { expect, test, vi } from 'vitest'
import { z } from 'zod'
import { afterTest, createNotesApp, sendCommand, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { queueEngines } from '../../../test/support/queue-engines.ts'
import { connectClient, countingApp, createDatabase } from '../../../test/support/cluster/harness.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqliteQueue } from '../../entries/sqlite.ts'
import { createQueue } from '../../components/queue/index.ts'
import { freePort } from '../../std/net/free-port.ts'
import { createOrchestrator, defineSaga, participantSagaLog, postgresSagaSql } from '../../components/transaction/index.ts'
import { headrace } from '../plugin.ts'
import { attentionClient, patiently, serveAttention, token } from '../../../test/support/edge/routes/attention-client.ts'

const fail = () => Promise.reject(new Error('SMTP is down'))

test("lists the components of the user's server and of an app file's process, each item once", async () => {
  const folder = temporaryFolder()
  vi.stubEnv('ATTENTION_FOLDER', folder)
  afterTest(() => vi.unstubAllEnvs())
  const server = Fastify({ pluginTimeout: 0 })
  afterTest(() => server.close())
  const app = fileURLToPath(new URL('../../../test/support/edge/routes/attention-app.mjs', import.meta.url))
  const port = await freePort()
  await server.register(headrace, { app, operations: { port, token } })
  await server.listen({ port: 0, host: '127.0.0.1' })
  const admin = attentionClient(`http://127.0.0.1:${port}`)
  await expect.poll(async () => (await fetch(`http://127.0.0.1:${port}/readyz`)).status, patiently).toBe(200)
  const bought = await server.inject({ method: 'POST', url: '/commands/buy', headers: { 'idempotency-key': 'first' }, payload: {} })
  expect(bought.statusCode, bought.body).toBe(200)
  const queue = createQueue({ engine: sqliteQueue({ file: `${folder}/queue.sqlite` }) })
  afterTest(() => queue.close())
  await queue.consumer.run('mail', fail, { retries: 0 })
  const [messages, sagas] = [await admin.items('dead-message', 1), await admin.items('saga', 1)]
  await queue.close()

  expect((await admin.problems()).map(({ check }) => check)).toEqual(['dead-messages', 'parked-sagas'])
  expect([await admin.act('dead-message', 'drop', messages), await admin.act('saga', 'redrive', sagas)]).toEqual([['done'], ['done']])
  await admin.items('dead-message', 0)
})

for (const { title, isMissing, createStore } of queueEngines)
  test.skipIf(isMissing)(`redrives dead messages to a running consumer, and counts them without reading them, on ${title}`, async () => {
    const admin = await serveAttention((await startForTest(createNotesApp().app)).link)
    const connect = await createStore()
    const [queue, other] = [createQueue({ engine: connect() }), createQueue({ engine: connect() })]
    afterTest(() => Promise.all([queue.close(), other.close()]))
    for (const each of [queue, other]) await each.declare('mail', { partitions: 1 })
    const handle = vi.fn<(delivery: { value: unknown }) => unknown>(fail)
    await queue.consumer.run('mail', handle, { retries: 0 })
    for (const message of [1, 2, 3]) await queue.producer.publish('mail', message, { key: 'k' })
    const items = await admin.items('dead-message', 3)
    const read = vi.spyOn(Object.getPrototypeOf(await queue.engine.open('mail')), 'deadLetters')
    afterTest(() => read.mockRestore())
    handle.mockReset().mockReturnValue(null)

    expect(await admin.group('dead-message', 0)).toMatchObject({ total: 3, errors: [] })
    expect(await admin.problems()).toMatchObject([{ check: 'dead-messages', details: { count: 3 } }])
    expect(read).not.toHaveBeenCalled()
    expect(await admin.act('dead-message', 'redrive', items.toReversed())).toEqual(['done', 'done', 'done'])
    await expect.poll(() => handle.mock.calls.map(([{ value }]) => value), patiently).toEqual([1, 2, 3])
  })

test('reports a source that hangs as an error, to the doctor too, and still lists the other sources', async () => {
  const app = await startForTest(createNotesApp({ does: () => 'throw', retries: 0 }).app)
  const admin = await serveAttention(app.link)
  await sendCommand(app, 'note.run', { key: 'a', value: 1 }).outcome
  const engine = sqliteQueue({ file: `${temporaryFolder()}/queue.sqlite` })
  const declare = engine.declare.bind(engine)
  engine.declare = async (options) => Object.assign(await declare(options), { counts: () => new Promise<never>(() => {}) })
  const queue = createQueue({ engine })
  afterTest(() => queue.close())
  await queue.declare('mail')
  const [groups, problems] = await Promise.all([admin.groups(), admin.problems()])

  expect(groups[0]).toMatchObject({ total: 1, errors: [] })
  expect(groups[3]).toMatchObject({ isComplete: false, errors: [expect.stringMatching(/'mail'.*No response/)] })
  expect(problems).toContainEqual(expect.objectContaining({ check: 'dead-messages', level: 'unknown' }))
})

test.skipIf(serverMissing('postgres') !== null)("a standby node counts and drops the owner's dead letters", async () => {
  const url = await createDatabase()
  await startForTest(countingApp(url, { nodeName: 'a' }).app)
  const standby = await startForTest(countingApp(url, { nodeName: 'b' }).app)
  const admin = await serveAttention(standby.link)
  await sendCommand(standby, 'counter.add', { id: 'x' }).outcome
  await (await connectClient(url)).query('alter table counter add check (n < 2)')
  await sendCommand(standby, 'counter.add', { id: 'x' }).outcome

  expect(await admin.group('dead-letter', 0)).toMatchObject({ total: 1, errors: [] })
  expect(await admin.act('dead-letter', 'drop', await admin.items('dead-letter', 1))).toEqual(['done'])
  expect((await admin.groups()).flatMap(({ errors }) => errors)).toEqual([])
})

test.skipIf(serverMissing('postgres') !== null)('tells saga logs apart by their database, and lists each run once', async () => {
  const admin = await serveAttention((await startForTest(createNotesApp().app)).link)
  const pay = defineSaga('pay', { input: z.object({}), steps: (s) => s.step('charge', { final: true, retriesMax: 0, do: fail }) })
  const [eu, us] = [await createDatabase(), await createDatabase()]
  for (const [id, url] of [
    ['eu', eu],
    ['eu', eu],
    ['us', us],
  ] as const) {
    const database = await postgres('sagas', { url, schema: postgresSagaSql }).connect()
    await database.migrate()
    const sagas = createOrchestrator({ deployment: 'shop', log: participantSagaLog(database), runs: [pay] })
    afterTest(() => sagas.close().then(() => database.close()))
    await (await sagas.start(pay, id, {})).wait()
  }
  const { total, items } = await admin.group('saga')

  expect([total, ...items.map(({ id }) => id)]).toEqual([2, 'eu', 'us'])
  expect(await admin.act('saga', 'redrive', items)).toEqual(['done', 'done'])
})
