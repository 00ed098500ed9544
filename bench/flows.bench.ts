/**
 * Measures follow-ups: a flood of timers, and a checkout against DBOS.
 *
 * In the flood, 40,000 named timers are due in the same millisecond, and each places one order for one of 10,000 products.
 * Their rate counts from the due time until the last timer has committed. Meanwhile, 256 callers send the same command to
 * the same app. The *usual* rate and wait are those of these callers without a flood.
 *
 * checkout/buyers.ts describes the checkout. Its first run installs DBOS into .cache.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { checkoutOnDbos, checkoutOnHeadrace } from './checkout/buyers.ts'
import { type Caller, openCallers } from './driver/caller.ts'
import { resend } from './driver/crowds.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { postgresAt, storeInPostgres, untilEmpty, verified } from './servers/databases.ts'
import { startNode, type Target } from './servers/processes.ts'
import { orderOf, productsMax, shop } from './shop/workload.ts'

const load = { callers: 256, products: productsMax }
const timersPerCommand = 2_000
const warmUpMs = 1_000
/** The due time is chosen before the timers are stored. It allows this multiple of the time that storing took in the last turn. */
const storingMargin = 1.5

/** The newest timer is applied last, so this query reads only one index entry until the flood ends. */
const newestTimerSql = 'select number from headrace.headrace_follow_up order by number desc limit 1'

async function storeTimers(context: Context, node: Target, count: number, at: number): Promise<void> {
  const [caller] = openCallers(context, node, 1) as [Caller]
  for (let first = 0; first < count; first += timersPerCommand) {
    const orders = Array.from({ length: timersPerCommand }, (_, index) => orderOf(first + index, productsMax))
    await caller.commit('order.later', { at, orders })
  }
  node.store.acknowledged += count
}

function flooded(node: Target): Contender {
  let storingMs = 2_000
  return async (turn) => {
    const timers = turn.quick ? timersPerCommand : 40_000
    const applied = () => untilEmpty(turn, node.store, newestTimerSql)
    for (;;) {
      const startedAt = Date.now()
      const dueAt = Math.ceil(startedAt + storingMargin * storingMs + warmUpMs)
      await storeTimers(turn, node, timers, dueAt)
      storingMs = Date.now() - startedAt
      if (dueAt - Date.now() >= warmUpMs / 2) {
        const { seconds, p50Ms } = await resend(turn, node, { ...load, warmUp: () => sleep(dueAt - Date.now()), period: applied })
        return { value: timers / seconds, p50Ms }
      }
      // Storing has left no time for the warm-up, so this flood is discarded.
      await applied()
    }
  }
}

const header = ['measurement', 'Headrace', 'compared with', 'ratio']

const flood = group({
  async open(context) {
    const node = await startNode(context, await storeInPostgres(await postgresAt(context, 1), shop))
    const usual: Contender = (turn) =>
      resend(turn, node, { ...load, warmUp: () => sleep(warmUpMs), period: () => sleep(turn.seconds(2) * 1_000) })
    return { usual: verified(node.store, usual), flood: verified(node.store, flooded(node)) }
  },
  report: ({ median, ratio }) => [
    [
      header,
      ['timers per second, and the usual orders', median('flood'), median('usual'), ratio('flood', 'usual')],
      ["callers' median ms, and their usual wait", median('flood', 'p50Ms'), median('usual', 'p50Ms'), ratio('flood', 'usual', 'p50Ms')],
    ],
  ],
})

const checkout = group({
  async open(context) {
    const postgres = await postgresAt(context, 1)
    return { headrace: await checkoutOnHeadrace(context, postgres), dbos: await checkoutOnDbos(context, postgres) }
  },
  report: ({ median, ratio }) => [
    [header, ['checkouts per second, and DBOS 4.27', median('headrace'), median('dbos'), ratio('headrace', 'dbos')]],
  ],
})

export default { libraries: ['fastify', 'drizzle-orm', 'pg'], groups: { flood, checkout } } satisfies Bench
