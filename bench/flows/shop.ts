/** Starts the shop that uses follow-ups, and stores timers in it. Each timer has a name, and places one order when it is due. */
import { randomInt } from 'node:crypto'
import { contendersOf, openOnPostgres, type RunningOnPostgres, startHeadrace } from '../distance/contenders.ts'
import { withClient } from '../distance/postgres.ts'
import { shop } from '../distance/workloads.ts'
import type { BenchContext } from '../harness.ts'
import { Callers } from './callers.ts'

export const storedTimers = 200_000
const timersPerCommand = 2_000
const dayMs = 86_400_000

export const plainShop = shop(10_000)

export const randomOrder = () => ({
  sku: `s${1 + randomInt(Number(plainShop.settings['PRODUCTS']))}`,
  buyer: `b${1 + randomInt(Number(plainShop.settings['BUYERS']))}`,
  quantity: 1,
})

export function openShop(workplace: BenchContext): Promise<RunningOnPostgres> {
  return openOnPostgres(plainShop, startHeadrace(new URL('./shop-app.ts', import.meta.url)), workplace)
}

export async function storeTimers(url: string, count: number, at: number): Promise<void> {
  const callers = new Callers(url)
  try {
    for (let left = count; left > 0; left -= timersPerCommand)
      await callers.send('order.later', { at, orders: Array.from({ length: Math.min(left, timersPerCommand) }, randomOrder) })
  } finally {
    callers.close()
  }
}

/** Creates contenders for a shop whose timers are not due until tomorrow. */
export const shopWithTimers = contendersOf(plainShop, async (workplace) => {
  const running = await openShop(workplace)
  try {
    await storeTimers(running.url, workplace.quick ? timersPerCommand : storedTimers, Date.now() + dayMs)
    // Keep the aftermath of storing the timers out of the measured rounds.
    await withClient(running.directUrl, async (client) => {
      await client.query('vacuum analyze headrace.headrace_follow_up')
      await client.query('checkpoint')
    })
    return running
  } catch (error) {
    await running.close()
    throw error
  }
})
