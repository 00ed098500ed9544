/** The parts of the checkout that Headrace's app and DBOS's server share. */
import { z } from 'zod'

export const holdMs = 600_000
export const priceCents = 2_500

export const seatInput = z.object({ seat: z.string(), buyer: z.string() })

/** Calls the service at BENCH_SERVICE_URL, and returns its receipt. */
export async function callService(path: '/charges' | '/mails', key: string, body: unknown, signal: AbortSignal): Promise<string> {
  const response = await fetch(`${process.env['BENCH_SERVICE_URL']}${path}`, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': key },
    body: JSON.stringify(body),
    signal,
  })
  if (!response.ok) throw new Error(`The service responded with ${response.status}.`)
  return ((await response.json()) as { readonly receipt: string }).receipt
}
