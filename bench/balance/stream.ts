/**
 * Sends requests at a constant rate without waiting for earlier responses (an open-loop load). The rate can therefore
 * exceed the server's capacity.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { randomUUID } from 'node:crypto'
import type { Pool } from 'undici'

export interface Sent {
  readonly tenant: string
  /** The time at which the request was scheduled to be sent, in milliseconds since the start of the stream. */
  readonly dueMs: number
  /**
   * The milliseconds from the scheduled send time to the response. Measuring from the scheduled time ensures that a
   * client that sends late does not hide the delay.
   */
  readonly ms: number
  readonly accepted: boolean
}

export interface StreamOptions {
  readonly perSecond: number
  readonly seconds: number
  readonly tenantOf: (number: number) => string
}

const tickMs = 2

export async function stream(server: Pool, { perSecond, seconds, tenantOf }: StreamOptions): Promise<Sent[]> {
  const count = Math.floor(perSecond * seconds)
  const started = performance.now()
  const sent: Promise<Sent>[] = []
  while (sent.length < count) {
    const due = Math.min(count, Math.floor(((performance.now() - started) / 1_000) * perSecond))
    while (sent.length < due) {
      const tenant = tenantOf(sent.length)
      const dueMs = (sent.length * 1_000) / perSecond
      sent.push(
        write(server, sent.length, tenant).then((accepted) => ({ tenant, dueMs, ms: performance.now() - started - dueMs, accepted })),
      )
    }
    await pause(tickMs)
  }
  return Promise.all(sent)
}

/** Sends one command, and resolves with true if the server accepted it. */
export async function write(server: Pool, row: number, tenant: string): Promise<boolean> {
  const { statusCode, body } = await server.request({
    method: 'POST',
    path: '/commands/row.write',
    headers: { 'content-type': 'application/json', 'idempotency-key': randomUUID(), 'x-tenant': tenant },
    body: `{"row":${row}}`,
  })
  const text = await body.text()
  if (statusCode !== 200 && statusCode !== 429 && statusCode !== 503) throw new Error(`a command was answered ${statusCode}: ${text}`)
  return statusCode === 200
}
