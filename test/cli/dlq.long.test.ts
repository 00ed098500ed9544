/** Tests `headrace dlq` and `headrace outcomes` against a running node. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { fastify } from 'fastify'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { z } from 'zod'
import { headrace as plugin, serve } from '../../src/edge/index.ts'
import { sqliteQueue } from '../../src/entries/sqlite.ts'
import { commitOf, deadLetterOf, entryOf } from '../support/home/harness.ts'
import { openHome } from '../../src/home/open.ts'
import { accept, command, defineApp } from '../../src/entries/index.ts'
import { freePort } from '../support/dev-servers/servers.ts'
import { afterTest } from '../support/apps.ts'
import { refusingAddress } from '../support/refusing-address.ts'
import { breakingApp, type ListedDeadLetter, listDeadLetters } from './breaking-app.ts'
import { get, headrace, type Node, onlyDocument, post, startNode, temporaryFolder } from './headrace.ts'

const folder = temporaryFolder()
const file = join(folder.path, 'app.ts')
const dataDir = join(folder.path, 'data')
const environment = { SWITCH: join(folder.path, 'switch') }
let node: Node

beforeAll(async () => {
  writeFileSync(file, breakingApp)
  node = await startNode(file, dataDir, [], { environment })
})
afterAll(async () => {
  await node.stop()
  folder.drop()
})

const deadLetters = (...more: string[]): Promise<ListedDeadLetter[]> => listDeadLetters(...(more.length > 0 ? more : ['--url', node.url]))

const poison = async (key: string, id: string): Promise<void> => {
  expect(await post(node.url, 'log.write', id, { key, poison: true })).toMatchObject({
    status: 500,
    body: { status: 'failed', code: 'handler-failed' },
  })
}

describe('headrace dlq', () => {
  it('lists nothing at first, and then lists, shows, redrives and drops dead letters', async () => {
    expect(await deadLetters()).toEqual([])
    expect((await headrace(['dlq', 'ls', '--url', node.url])).stdout).toContain('No dead letters')
    await poison('a', 'bad-1')
    await poison('b', 'bad-2')

    // Two more commands wait, because the first dead letter blocks their key.
    const send = () => Promise.all(['good-1', 'good-2'].map((id) => post(node.url, 'log.write', id, { key: 'a' })))
    const waiting = send()
    const found = await deadLetters()
    expect(found).toMatchObject([
      { id: 'bad-1', key: 'a', code: 'handler-failed', input: { key: 'a', poison: true } },
      { id: 'bad-2', key: 'b' },
    ])
    const [first, second] = found as [ListedDeadLetter, ListedDeadLetter]
    expect(first.message).toContain('no such luck')

    const table = await headrace(['dlq', 'ls', '--url', node.url])
    expect(table.stdout).toMatch(new RegExp(`${first.position} +log\\.write +a +bad-1 +handler-failed .*blocks its key`))
    expect(await deadLetters('--url', node.url, '--after', String(first.position))).toMatchObject([{ id: 'bad-2' }])
    const showResult = await headrace(['dlq', 'show', String(first.position), '--url', node.url])
    expect(showResult.code).toBe(0)
    expect(showResult.stdout).toContain('no such luck')
    expect(showResult.stdout).toContain('"poison": true')

    writeFileSync(environment.SWITCH, '')
    const redriven = await headrace(['dlq', 'redrive', String(first.position), '--url', node.url, '--json'])
    expect(redriven.code).toBe(0)
    expect(onlyDocument(redriven)).toEqual({ position: first.position, done: 'redrive' })
    // The first requests for these two commands may have timed out, so resend the commands to get their outcomes.
    await waiting
    expect((await send()).map(({ body }) => body['status'])).toEqual(['committed', 'committed'])
    const [head, ...rest] = (await get(`${node.url}/queries/log.all`)).body as unknown as string[]
    expect(head).toBe('bad-1')
    expect(rest).toEqual(['good-1', 'good-2'])

    expect((await headrace(['dlq', 'drop', String(second.position), '--url', node.url])).code).toBe(0)
    expect(await post(node.url, 'log.write', 'good-3', { key: 'b' })).toMatchObject({ status: 200 })
    expect(await deadLetters()).toEqual([])
  })

  it('lists, redrives and drops dead events', async () => {
    const dataDir = join(folder.path, 'events')
    const file = join(folder.path, 'events.queue')
    const emit = ['a', 'b', 'c'].map((key) => ({ topic: 'old', key, message: 1 }))
    const commands = [command('emit', { input: z.null(), key: () => 'a', run: () => accept(null, { emit }) })] as const
    const topics = { old: { partitions: 1, messagesMax: 1 } }
    const before = defineApp({ name: 'shop', commands, dataDir, events: { queue: sqliteQueue({ file }), topics } })
    await before.start()
    await before.submit(commands[0], null)
    await expect.poll(async () => (await before.status()).counts.events).toBe(2)
    await before.stop()

    const app = defineApp({ name: 'shop', commands, dataDir })
    const adminToken = 'a-token-that-is-long-enough'
    const server = await serve(app, { port: 0, logLevel: 'silent', operations: { port: 0, token: adminToken } })
    afterTest(() => server.close())
    const dlq = (...words: string[]) => headrace(['dlq', ...words, '--url', server.operationsUrl ?? '', '--admin-token', adminToken])
    await expect.poll(async () => (await app.status()).counts.deadEvents).toBe(2)
    expect((await dlq('ls')).stdout).toContain('headrace dlq ls --events')
    expect((await dlq('ls', '--events')).stdout).toMatch(/2 +old +b +\S+ +topic-unknown.*does not declare the topic 'old'/s)
    expect(onlyDocument(await dlq('redrive', '--events', '2', '--json'))).toEqual({ position: 2, done: 'redrive' })
    expect(await dlq('drop', '--events', '3', '3')).toMatchObject({
      code: 1,
      stdout: expect.stringMatching(/dropped.*There is no dead event/s),
    })
    await server.close()
    expect(await deadLetters('--events', '--data', dataDir)).toMatchObject([{ position: 2, key: 'b', code: 'topic-unknown' }])
  })

  it('exits with code 1 for an unknown dead letter, and still processes the remaining positions', async () => {
    const missing = await headrace(['dlq', 'show', '999999', '--url', node.url, '--json'])
    expect(missing.code).toBe(1)
    expect(onlyDocument(missing)).toMatchObject({ error: { code: 'dead-letter-unknown' } })
    const { code, stdout } = await headrace(['dlq', 'drop', '999998', '999999', '--url', node.url])
    expect(code).toBe(1)
    expect(stdout.trimEnd().split('\n')).toHaveLength(2)
  })

  it("reaches an app inside the user's Fastify server through the operations port", async ({ onTestFinished }) => {
    const fail = command('log.fail', {
      input: z.object({}),
      key: () => 'k',
      retries: 0,
      run: () => {
        throw new Error('no such luck')
      },
    })
    const own = defineApp({ name: 'own', commands: [fail], dataDir: join(folder.path, 'own') })
    const server = fastify()
    const port = await freePort()
    await server.register(plugin, { app: own, prefix: '/own', operations: { port } })
    onTestFinished(async () => void (await Promise.all([server.close(), own.stop()])))
    await own.start()
    const url = await server.listen({ host: '127.0.0.1', port: 0 })
    await own.submit(fail, {}, { id: 'bad-1' })
    expect(await deadLetters('--url', `:${port}`)).toMatchObject([{ id: 'bad-1', message: 'no such luck' }])
    // A request to the public port of the server gets an error that points to the operations port.
    const elsewhere = await headrace(['dlq', 'ls', '--url', `${url}/own`])
    expect([elsewhere.code, elsewhere.stderr]).toEqual([1, expect.stringContaining('operations: { port: 9090 }')])
  })

  it('drops a dead letter instead of redriving it if its id has been reused, and reports the drop', async ({ onTestFinished }) => {
    const dataDir = join(folder.path, 'older')
    const home = await openHome({
      app: 'older',
      dataDir,
      databases: [],
      home: null,
      databaseWaitMs: 0,
      statementTimeoutMs: 1_000,
      outcomeRetentionMs: 86_400_000,
      queue: null,
    })
    // Write dead letters without outcomes, as left by older versions, which deleted these outcomes after a day. The second dead
    // letter blocks its key.
    const dead = ['applied', 'waits'].map((id, place) =>
      deadLetterOf(
        entryOf(place + 1, { command: 'log.count', id: `log.count/default/${id}`, key: id, input: `{"key":"${id}"}` }),
        place === 1,
      ),
    )
    await commitOf(home, { position: 2, dead, blocked: [{ key: 'waits', retryAt: null }] })
    await home.close()
    const runs: string[] = []
    const count = command('log.count', {
      input: z.object({ key: z.string() }),
      key: ({ key }) => key,
      run: ({ id }) => {
        runs.push(id)
        return accept()
      },
    })
    const older = defineApp({ name: 'older', commands: [count], dataDir })
    const server = fastify()
    const port = await freePort()
    await server.register(plugin, { app: older, prefix: '/older', operations: { port } })
    onTestFinished(async () => void (await Promise.all([server.close(), older.stop()])))
    await older.start()
    await server.listen({ host: '127.0.0.1', port: 0 })
    await older.submit(count, { key: 'applied' }, { id: 'applied' })
    const waits = await older.enqueue(count, { key: 'waits' }, { id: 'waits' })
    const { code, stdout } = await headrace(['dlq', 'redrive', '1', '2', '--url', `:${port}`])
    expect(code).toBe(0)
    expect(stdout).toMatch(
      /^1 {2}.* same id was resent and already has an outcome.*dropped instead of redriven\.\n2 {2}.* same id was resent and is still queued.*dropped instead of redriven\.\n$/,
    )
    expect(await waits.outcome()).toMatchObject({ status: 'committed' })
    expect(runs).toEqual(['applied', 'waits'])
    expect(await older.deadLetters.list()).toEqual([])
  })

  it('exits with code 3 if no node responds', async () => {
    expect((await headrace(['dlq', 'ls', '--url', `http://${refusingAddress}`])).code).toBe(3)
  })
})

describe('headrace outcomes get', () => {
  it('shows the outcome of a command, and exits with code 1 for a failed or unknown command', async () => {
    await post(node.url, 'log.write', 'fine', { key: 'z' })
    const fine = await headrace(['outcomes', 'get', 'log.write', 'fine', '--url', node.url, '--json'])
    expect(fine.code).toBe(0)
    expect(onlyDocument(fine)).toMatchObject({ id: 'fine', command: 'log.write', status: 'committed' })
    expect((await headrace(['outcomes', 'get', 'log.write', 'fine', '--url', node.url])).stdout).toMatch(/status +committed/)

    const unknown = await headrace(['outcomes', 'get', 'log.write', 'never', '--url', node.url, '--json'])
    expect(unknown.code).toBe(1)
    expect(onlyDocument(unknown)).toMatchObject({ error: { code: 'outcome-missing' } })
    const dropped = await headrace(['outcomes', 'get', 'log.write', 'bad-2', '--url', node.url])
    expect(dropped.code).toBe(1)
    expect(dropped.stdout).toMatch(/status +failed/)
  })
})
