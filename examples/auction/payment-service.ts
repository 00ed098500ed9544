/** The client of a payment service at PAYMENTS_URL. Without that variable, every request succeeds. */
import { giveUp, retryLater } from 'headrace'

const url = process.env['PAYMENTS_URL']

/** Returns false if the service has declined. `id` makes a repeated request harmless. */
export async function requestPayments(path: string, { id, input, signal }: { id: string; input: object; signal: AbortSignal }) {
  if (url === undefined) return true
  const headers = { 'content-type': 'application/json', 'idempotency-key': id }
  const response = await fetch(`${url}${path}`, { method: 'POST', headers, body: JSON.stringify(input), signal })
  const problem = `The payment service responded with ${response.status}: ${await response.text()}`
  if (response.ok || response.status === 402) return response.ok
  if (response.status === 400) throw giveUp(problem)
  throw retryLater(problem, { retryAfter: response.headers.get('retry-after') })
}
