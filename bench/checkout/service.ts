/** The payment and mail service. It runs in the benchmark's process, responds after 20 ms, and counts its calls. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { AddressInfo } from 'node:net'
import type { Context } from '../harness.ts'

const responseMs = 20
/** The connections stay open while the other contenders run. */
const keepAliveTimeout = 600_000

export interface Service {
  readonly url: string
  /** The number of calls so far. A repeated call counts again, even if it has the same idempotency key. */
  readonly calls: { charges: number; mails: number }
  /** Resolves when the service has responded to the call that sends the mail for this seat. */
  mailed(seat: string): Promise<void>
}

export async function startService(context: Context): Promise<Service> {
  const calls = { charges: 0, mails: 0 }
  const awaitedMails = new Map<string, () => void>()
  const server = createServer({ keepAliveTimeout }, (request, response) => {
    let body = ''
    request.setEncoding('utf8').on('data', (chunk: string) => {
      body += chunk
    })
    request.on('end', () => {
      const { seat } = JSON.parse(body) as { readonly seat: string }
      const kind = request.url === '/charges' ? 'charges' : 'mails'
      calls[kind] += 1
      setTimeout(() => {
        response.setHeader('content-type', 'application/json').end(JSON.stringify({ receipt: `${kind}:${seat}` }))
        if (kind !== 'mails') return
        awaitedMails.get(seat)?.()
        awaitedMails.delete(seat)
      }, responseMs)
    })
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  context.defer(() => server.close().closeAllConnections())
  return {
    url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`,
    calls,
    mailed: (seat) => new Promise((resolve) => awaitedMails.set(seat, resolve)),
  }
}
