/** Runs `headrace demo flash-sale`, and parses its final report. */
import { expect } from 'vitest'
import { type CliResult, headrace, onlyDocument } from '../cli/headrace.ts'

export interface Sale {
  readonly ok: boolean
  readonly orders: number
  readonly accepted: number
  readonly rejected: number
  readonly sold: number
  readonly lost: number
  readonly duplicated: number
  readonly oversold: number
  readonly halfWritten: number
  readonly crowd: { readonly orders: number; readonly lastWaitMs: number }
  readonly kills: number
  readonly partitions?: readonly { readonly orders: number }[]
  readonly throughput: number
  readonly throughputBetweenKills: number | null
  readonly p50Ms: number
  readonly p99Ms: number
  readonly disordered: number
  readonly repeats: { readonly sent: number }
  readonly checks: readonly { readonly name: string; readonly ok: boolean }[]
}

export const sell = (...more: string[]): Promise<CliResult> =>
  headrace(['demo', 'flash-sale', '--orders', '2000', '--buyers', '100', '--seed', '7', '--once', '--json', ...more])

/** Runs the flash sale while its server is killed repeatedly, and expects all consistency checks to pass. */
export async function sellWhileKilled(orders: number, kills: number): Promise<void> {
  const ended = await sell('--orders', String(orders), '--kill', String(kills), '--connections', '32')
  const sale = onlyDocument<Sale>(ended)
  expect(sale.checks.filter((check) => !check.ok)).toEqual([])
  expect(sale).toMatchObject({ ok: true, orders, lost: 0, duplicated: 0, oversold: 0, halfWritten: 0, disordered: 0, kills })
  expect(sale.accepted + sale.rejected).toBe(orders)
  expect(sale.accepted).toBeGreaterThan(0)
  expect(sale.rejected).toBeGreaterThan(0)
  expect(sale.repeats.sent).toBeGreaterThan(orders / 20)
  for (const figure of [sale.throughput, sale.throughputBetweenKills, sale.p50Ms, sale.p99Ms, sale.sold]) expect(figure).toBeGreaterThan(0)
  expect(ended.code).toBe(0)
}
