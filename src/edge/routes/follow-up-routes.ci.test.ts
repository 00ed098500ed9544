import Fastify from 'fastify'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { afterTest, Gates, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, followUp } from '../../entries/index.ts'
import type { Link } from '../../link/contract.ts'
import { adminRoutes } from './admin.ts'
import type { FollowUpListDocument } from './follow-up-routes.ts'

const token = 'a-token-of-some-length'

async function serveAdmin(link: Link) {
  const server = Fastify()
  afterTest(() => server.close())
  await server.register(adminRoutes, { link, token, prefix: '/admin' })
  return async (request: string, authorization = `Bearer ${token}`) => {
    const [method, path] = request.split(' ') as ['GET' | 'POST', string]
    const response = await server.inject({ method, url: `/admin/follow-ups${path.replace(/^\/(?=\?|$)/, '')}`, headers: { authorization } })
    return { status: response.statusCode, body: response.json<FollowUpListDocument>() }
  }
}

/** Starts an app that has one timer for each name. Its `perform` waits for the gate 'charge'. */
async function withTimers(names: readonly string[], text = '') {
  const gates = new Gates()
  const shared = { input: z.object({ text: z.string() }), key: () => 'k' }
  const expire = command('hold.expire', { ...shared, internal: true, run: () => accept() })
  const charge = command('payment.charge', { ...shared, perform: () => gates.pass('charge'), run: () => accept() })
  const pay = command('order.pay', { ...shared, run: ({ input }) => accept(null, { send: [followUp(charge, input)] }) })
  const hold = command('seat.hold', {
    ...shared,
    run: () => accept(null, { send: names.map((name) => followUp(expire, { text }, { name, afterMs: 3_600_000 })) }),
  })
  const app = await startForTest(defineApp({ name: 'tickets', commands: [hold, expire, pay, charge], dataDir: temporaryFolder() }))
  const { position } = await app.submit(hold, { text: '' }, { id: 'first' })
  return { app, pay, gates, position, send: await serveAdmin(app.link) }
}

const namesOf = ({ body }: { body: FollowUpListDocument }) => body.followUps.map(({ name }) => name)

test('lists follow-ups page by page, with their input and their cause', async () => {
  const { send, position } = await withTimers(['a', 'b', 'c', 'd'])
  const first = await send('GET /?limit=2')
  const second = await send(`GET /?limit=2&after=${first.body.followUps[1]?.number}`)

  expect([namesOf(first), first.body.more, namesOf(second), second.body.more]).toEqual([['a', 'b'], true, ['c', 'd'], false])
  expect(first.body).toMatchObject({ total: 4, isPerformPaused: false, schedules: [] })
  expect(first.body.followUps[0]).toMatchObject({ input: { text: '' }, cause: { command: 'seat.hold', id: 'first', position } })
  expect(namesOf(await send('GET /?command=hold.expire&name=c'))).toEqual(['c'])
  expect(namesOf(await send('GET /?command=payment.charge'))).toEqual([])
  expect([namesOf(await send('GET /?key=k&limit=1')), namesOf(await send('GET /?key=other'))]).toEqual([['a'], []])
})

test('reports that more follow-ups exist when large inputs end a page early', async () => {
  const { send } = await withTimers([...'abcdefghijklmnopqrstuvwxyz'], 'x'.repeat(200_000))
  const { body } = await send('GET /')

  expect([body.followUps.length < 26, body.more]).toEqual([true, true])
})

test('never mistakes a name for a number or a path', async () => {
  const names = ['3', '2', '..', 'a/b?c=d&e#f +%41', 'allow-perform', ' ', '座'.repeat(170)]
  const { send } = await withTimers(names)
  expect((await send('GET /2')).body).toMatchObject({ number: 2, name: '3' })

  for (const [index, name] of names.entries()) {
    const query = `?name=${encodeURIComponent(name)}`
    expect((await send(`GET /named${query}`)).body).toMatchObject({ name })
    expect((await send(`POST /named/cancel${query}`)).body).toMatchObject({ name, done: 'cancel' })
    expect(namesOf(await send('GET /'))).toEqual(names.slice(index + 1))
  }
})

test('cancels a follow-up once, and refuses to cancel after perform has been called', async () => {
  const { app, pay, gates, send } = await withTimers(['a'])
  await app.submit(pay, { text: '' })
  await gates.reached('charge')
  const [timer, payment] = (await send('GET /')).body.followUps

  expect(await send(`POST /${timer?.number}/cancel`)).toMatchObject({ status: 200, body: { name: 'a' } })
  expect(await send(`POST /${timer?.number}/cancel`)).toMatchObject({ status: 404, body: { code: 'follow-up-unknown' } })
  expect(await send(`POST /${payment?.number}/cancel`)).toMatchObject({ status: 409, body: { code: 'follow-up-started' } })
  for (const action of ['retry', 'give-up'])
    expect(await send(`POST /${payment?.number}/${action}`)).toMatchObject({ status: 409, body: { code: 'follow-up-running' } })
  gates.open('charge')
})

test('names the cause of each bad parameter, refuses requests without the token, and changes nothing', async () => {
  const { send } = await withTimers(['a'])
  for (const [request, words] of Object.entries({
    'GET /?limit=0': 'limit must be at least 1',
    'GET /?limit=1001': 'limit must be a whole number up to 1000',
    'GET /?after=-1': 'after must be a whole number',
    'GET /?command=': 'command must not be empty',
    'GET /?key=': 'key must not be empty',
    'GET /?partial=1': 'partial must be true or false',
    'POST /a/retry': 'number must be a whole number',
    'GET /a': 'number must be a whole number',
    'POST /named/cancel': 'either a number',
    'POST /2/cancel?name=a': 'either a number',
    'POST /named/cancel?name=': 'name must not be empty',
    'POST /named/cancel?name=a&name=b': 'name may be given only once',
  }))
    expect(await send(request), request).toMatchObject({ status: 400, body: { detail: expect.stringContaining(words) as string } })
  for (const request of ['GET /0', 'GET /named?name=%00', `GET /named?name=${'x'.repeat(10_000)}`])
    expect(await send(request)).toMatchObject({ status: 404, body: { code: 'follow-up-unknown' } })
  for (const request of [
    'GET /',
    'GET /2',
    'GET /named?name=a',
    'POST /2/cancel',
    'POST /2/retry',
    'POST /2/give-up',
    'POST /named/cancel?name=a',
    'POST /allow-perform',
  ])
    expect(await send(request, ''), request).toMatchObject({ status: 403, body: { code: 'admin-refused' } })

  expect(namesOf(await send('GET /'))).toEqual(['a'])
})
