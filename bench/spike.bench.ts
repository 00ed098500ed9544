/**
 * Sends crowds that order one product. Each buyer is a socket with one order in flight, so the run needs `ulimit -n` of at
 * least 20,000. A warm server has applied orders for two seconds, in place of a warm-up round.
 *
 * In the sale of 1,000 units, each of 5,000 buyers orders a thousandth of a product's stock. One thread writes all
 * orders, and loopback delivers an order during its write. So the order of the writes is the order of arrival.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { orderAtOnce, resend } from './driver/crowds.ts'
import { sendLoad } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group } from './harness.ts'
import { postgresAt, storeInPostgres, verified } from './servers/databases.ts'
import { startBaseline, startNode, type Target } from './servers/processes.ts'
import { initialAmount, ordersOf, shop } from './shop/workload.ts'

const scaled = ({ quick }: Context, count: number): number => (quick ? count / 20 : count)

async function warm(context: Context, starting: Promise<Target>): Promise<Target> {
  const target = await starting
  await sendLoad(context, target, { requests: ordersOf(1), connections: 256, seconds: 1 })
  return target
}

const atOnce = (target: Target, buyers: number): Contender =>
  verified(target.store, async (turn) => {
    const { seconds, replies } = await orderAtOnce(turn, target, scaled(turn, buyers))
    return { value: seconds, refused: replies.filter((reply) => reply !== 'committed').length }
  })

const unitsOutOfTurn = (target: Target): Contender =>
  verified(target.store, async (turn) => {
    const units = scaled(turn, 1_000)
    const order = { sku: `s${100 + turn.round}`, quantity: initialAmount / units }
    const { replies } = await orderAtOnce(turn, target, scaled(turn, 5_000), order)
    return units - replies.slice(0, units).filter((reply) => reply === 'committed').length
  })

const resending = (target: Target, callers: number): Contender =>
  verified(target.store, (turn) => resend(turn, target, { callers: scaled(turn, callers), period: () => sleep(turn.seconds(2) * 1_000) }))

const againstPool = group({
  rounds: 5,
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const node = await warm(context, startNode(context, await storeInPostgres(postgres, shop)))
    const pool = await warm(context, startBaseline(context, await storeInPostgres(postgres, shop)))
    // A refusal would shorten the time.
    const serving =
      (target: Target): Contender =>
      async (turn) => {
        const { seconds, replies } = await orderAtOnce(turn, target, scaled(turn, 5_000))
        if (replies.some((reply) => reply !== 'committed')) throw new Error('A buyer was refused.')
        return seconds
      }
    return { headrace: verified(node.store, serving(node)), pool: verified(pool.store, serving(pool)) }
  },
  report: ({ of }) => [
    [
      ['server', 'seconds until the last buyer is served'],
      ['Headrace', of('headrace')],
      ['a pool', of('pool')],
    ],
  ],
})

const crowds = group({
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const node = await warm(context, startNode(context, await storeInPostgres(postgres, shop)))
    const unused = await storeInPostgres(postgres, shop)
    return {
      warm: atOnce(node, 15_000),
      new: async (turn) => atOnce(await startNode(turn, unused), 15_000)(turn),
      scarce: unitsOutOfTurn(node),
    }
  },
  report: ({ of, worst }) => [
    [
      ['15,000 buyers at once', 'seconds', 'most refused'],
      ['on a warm node', of('warm'), worst('warm', 'refused')],
      ['on a node that has just started', of('new'), worst('new', 'refused')],
    ],
    [
      ['measurement', 'result'],
      ['most units of 1,000 sold out of arrival order', worst('scarce')],
    ],
  ],
})

const resends = group({
  warmUp: false,
  async open(context) {
    const postgres = await postgresAt(context, 1)
    const node = await warm(context, startNode(context, await storeInPostgres(postgres, shop)))
    const environment = { HEADRACE_WAITING_ROOM_MS_MAX: '500' }
    const refusing = await warm(context, startNode(context, await storeInPostgres(postgres, shop), { environment }))
    return { few: resending(node, 1_000), many: resending(node, 15_000), refused: resending(refusing, 15_000) }
  },
  report: ({ ratio }) => [
    [
      ['measurement', 'result'],
      ['rate with 15,000 connections that resend at once, relative to 1,000', ratio('many', 'few')],
      ['… if `waitingRoomMsMax` is 500, which refuses most', ratio('refused', 'few')],
    ],
  ],
})

export default { libraries: ['fastify', 'pg'], groups: { pool: againstPool, crowds, resends } } satisfies Bench
