/** An app in the process of its user, with the options of 0.1.0: alone, behind a queue, in Fastify, and in a server of its own. */
import assert from 'node:assert/strict'
import Fastify from 'fastify'
import { accept, command, defineApp, errorTable, HeadraceError, query, reject } from 'headrace'
import type { AppOptions, AppStatus, Gateway, LedgerCounts, OutcomeState, Receipt } from 'headrace'
import { createQueue } from 'headrace/queue'
import { headrace, serve } from 'headrace/server'
import { sqlite, sqliteQueue } from 'headrace/sqlite'
import { z } from 'zod'

const posts = sqlite('posts', {
  schema: `create table if not exists post (id text primary key not null, likes integer not null);
           create table if not exists likes (post text not null, user text not null, primary key (post, user));`,
})

const like = command('post.like', {
  input: z.object({ post: z.string().max(64).toLowerCase(), user: z.string().max(64) }),
  key: ({ post }) => post,
  databases: { posts },
  invalidates: ({ post }) => [`post:${post}`],
  async run({ input, databases: { posts } }) {
    const added = await posts.insertMany('likes', [input], { onConflict: 'ignore' })
    if (added === 0) return reject('liked-already')
    await posts.upsertMany('post', 'id', [{ id: input.post, likes: 1 }], { add: ['likes'] })
    return accept()
  },
})

const broken = command('post.break', {
  input: z.object({ post: z.string().refine(async (post) => post !== '') }),
  key: ({ post }) => post,
  databases: { posts },
  retries: 0,
  onDeadLetter: 'block',
  async run() {
    throw new Error('broken')
  },
})

const stats = query('post.stats', {
  input: z.object({ post: z.string() }),
  key: ({ post }) => `post:${post}`,
  databases: { posts },
  load: async ({ post }, { posts }) => (await posts.selectIn('post', 'id', [post]))[0] ?? { id: post, likes: 0 },
})

const options: AppOptions = {
  partitions: 8,
  lanes: 2,
  queueWaitMsMax: 50_000,
  queuedBytesMax: 1_000_000,
  queuedCommandsMax: 900,
  windowCommandsMax: 1_024,
}
process.env['HEADRACE_WINDOW_BYTES_MAX'] = '65536'
const app = defineApp({ name: 'social', commands: [like, broken], queries: [stats], ...options })
await app.start({ dataDir: 'alone' })

const { partitions, queueWaitMsMax, queuedBytesMax, queuedCommandsMax, windowCommandsMax, windowBytesMax, dataDir } = app.options
assert.deepEqual(
  [partitions, queueWaitMsMax, queuedBytesMax, queuedCommandsMax, windowCommandsMax, windowBytesMax, dataDir],
  [8, 50_000, 1_000_000, 900, 1_024, 65_536, 'alone'],
)
assert.throws(() => defineApp({ name: 'odd', commands: [like], windowCommandsMax: 16 }), { code: 'option-invalid' })

// Commands and receipts.
assert.equal((await app.submit(like, { post: 'p1', user: 'ann' }, { id: 'k1' })).status, 'committed')
const receipt: Receipt = await app.enqueue(like, { post: 'P1', user: 'bob' }, { id: 'k2', tenant: 'north' })
await receipt.durable()
const { status, body } = await receipt.outcome
assert.deepEqual([receipt.id, receipt.key, status, JSON.parse(body).id], ['k2', 'p1', 'committed', 'k2'])
assert.ok(receipt.partition >= 0 && receipt.partition < 8)
const again = await app.enqueue(like, { post: 'p1', user: 'bob' })
const statuses = await Promise.all([again.outcome.then((outcome) => outcome.status), again.outcome.finally(() => {})])
assert.deepEqual([statuses[0], statuses[1].status], ['rejected', 'rejected'])
assert.equal((await app.query(stats, { post: 'p1' })).likes, 2)

// The gateway.
const gateway: Gateway = app.gateway
assert.deepEqual([...gateway.commands.keys(), ...gateway.queries.keys()], ['post.like', 'post.break', 'post.stats'])
const taken = await gateway.take('post.like', { post: 'p1', user: 'cy' }, { id: 'k3' })
await taken.durable()
const done: OutcomeState = await gateway.waitForOutcome('post.like', 'default', 'k3', AbortSignal.timeout(60_000))
assert.deepEqual(done, { state: 'done', status: 'committed', body: (await taken.outcome).body })
const decided = await gateway.take('post.like', { post: 'p2', user: 'cy' }, {})
assert.equal((await decided.outcome).status, 'committed')
await Promise.all([decided.durable(), decided.durable()])
assert.deepEqual(await gateway.outcomeState('post.like', 'north', 'k2'), { state: 'done', status, body })
assert.deepEqual(await gateway.waitForOutcome('post.like', 'default', 'never', AbortSignal.timeout(60_000)), { state: 'unknown' })
assert.equal(await gateway.ask('post.stats', { post: 'p1' }), '{"id":"p1","likes":3}')
await assert.rejects(gateway.take('post.like', { post: 1 }, {}), { code: 'input-invalid' })

// Dead letters, and what waits behind them.
const doomed = await app.enqueue(broken, { post: 'p1' })
assert.deepEqual([doomed.key, (await doomed.outcome).status], ['p1', 'failed'])
const behind = await app.enqueue(like, { post: 'p1', user: 'dee' }, { id: 'k4' })
const waited = gateway.waitForOutcome('post.like', 'default', 'k4', AbortSignal.timeout(60_000))
const [letter] = await app.deadLetters.list()
const [blocked] = await app.deadLetters.blockedKeys()
assert.ok(letter !== undefined)
assert.deepEqual([letter.partition, blocked?.partition], [receipt.partition, receipt.partition])
const state: AppStatus = await app.status()
const counts: LedgerCounts = state.counts
const loads: number | undefined = state.cache?.loads
assert.deepEqual([state.state, counts.queued, counts.queuedBytes > 0, counts.dead, loads], ['ready', 1, true, 1, 2])
await app.deadLetters.drop(letter.position)
assert.deepEqual(await waited, { state: 'done', status: 'committed', body: (await behind.outcome).body })

// In a server of the user.
const fastify = Fastify()
await fastify.register(headrace, { app, prefix: '/shop', bulkRetryMs: 1_000 })
assert.deepEqual((await fastify.inject('/shop/queries/post.stats?post=p1')).json(), { id: 'p1', likes: 4 })
await fastify.close()
await app.stop()
await assert.rejects(gateway.take('post.like', { post: 'p1', user: 'eve' }, {}), { code: 'stopping' })

// In a server of its own, behind a queue whose topic has the partitions of the app.
const queue = createQueue({ engine: sqliteQueue({ file: 'queue.sqlite' }) })
await queue.declare('queued.commands', { partitions: 8, groups: ['apply'] })
await queue.close()
const queued = defineApp({ name: 'queued', commands: [like], partitions: 8, queue: sqliteQueue({ file: 'queue.sqlite' }) })
const server = await serve(queued, { port: 0, logLevel: 'silent', bulkRetryMs: 1_000 })
const response = await fetch(`${server.url}/commands/post.like`, {
  method: 'POST',
  headers: { 'idempotency-key': 'k1', 'content-type': 'application/json' },
  body: JSON.stringify({ post: 'p1', user: 'ann' }),
})
assert.match(await response.text(), /^{"id":"k1","command":"post.like","status":"committed"/)
await server.close()

assert.equal(new HeadraceError('data-partitions').status, errorTable['data-partitions'].status)
