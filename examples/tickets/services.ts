/**
 * A stand-in for a payment provider and a mail service. It keeps its data in memory.
 *
 *   npx headrace run examples/tickets/services.ts
 *
 * One request in ten fails before the work is done, and one in ten fails afterwards. A client cannot tell the two
 * apart, so it repeats the request with the same idempotency key, and then gets the stored response.
 */
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'

type Input = { card: string; cents: number; charge: string; to: string; text: string }

const totals = { charges: 0, refunds: 0, cents: 0, mails: 0, failures: 0 }
const centsByCharge = new Map<string, number>()
const responses = new Map<string, unknown>()
let requests = 0

const routes: Record<string, (input: Input) => unknown> = {
  '/charges'({ card, cents }) {
    if (card === 'declined') return { charge: null }
    const charge = `ch_${++totals.charges}`
    centsByCharge.set(charge, cents)
    totals.cents += cents
    return { charge }
  },
  '/refunds'({ charge }) {
    totals.refunds += 1
    totals.cents -= centsByCharge.get(charge) ?? 0
    return null
  },
  '/mails'({ to, text }) {
    totals.mails += 1
    console.log(`mail to ${to}: ${text}`)
    return null
  },
}

function respond(path: string, key: unknown, input: Input): [status: number, body: unknown] {
  const route = routes[path]
  if (route === undefined || typeof key !== 'string') return [400, 'Use a known path, and send an idempotency key.']
  const turn = ++requests % 10
  if (turn !== 3 && !responses.has(key)) responses.set(key, route(input))
  if (turn !== 3 && turn !== 8) return [200, responses.get(key)]
  totals.failures += 1
  return [503, 'Try again later.']
}

const server = createServer((request, response) => {
  const send = (status: number, body: unknown) =>
    response.writeHead(status, { 'content-type': 'application/json' }).end(`${JSON.stringify(body)}\n`)
  if (request.method === 'GET') send(200, totals)
  else
    json(request)
      .then((input) => send(...respond(request.url ?? '', request.headers['idempotency-key'], input as Input)))
      .catch(() => send(400, 'Send a JSON object.'))
})

server.listen(Number(process.env['SERVICES_PORT'] ?? 4000), '127.0.0.1', () => {
  console.log(`The services listen on http://127.0.0.1:${(server.address() as AddressInfo).port}`)
})
