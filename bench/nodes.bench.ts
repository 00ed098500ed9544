/**
 * Benchmarks three nodes that share a home database in PostgreSQL. Measures the overhead of sending requests to a
 * standby node, and how long callers wait during failures. Run with `npm run bench -- nodes`.
 */
import { load } from './embedded/load.ts'
import { bench, comparison, type ContenderFactory, type Sample, shared } from './harness.ts'
import { Group, names } from './nodes/group.ts'
import { orderDuring } from './nodes/orders.ts'
import { homeFaults, nodeFaults, Site } from './nodes/fault-injection.ts'
import { newPostgres } from './servers/database.ts'

const group = shared(async ({ directory }) => {
  const server = await newPostgres()
  const nodes = await Group.start(directory, () => ({ BENCH_URL: server.url }))
  return {
    nodes,
    async close() {
      await nodes.close()
      await server.stop()
    },
  }
})

type Run = (nodes: Group, quick: boolean) => Promise<Record<string, number> & { readonly value: number }>

const onGroup =
  (run: Run): ContenderFactory =>
  async (workplace) => {
    const { nodes } = await group.enter(workplace)
    return { run: () => run(nodes, workplace.quick), close: () => group.leave() }
  }

/** Sends the same load first to the owner node and then to a standby node, and returns both measurements. */
async function loads(nodes: Group, route: string, connections: number, seconds: number) {
  const { owner, standby } = await nodes.roles()
  const [first, second] = [nodes.node(owner), nodes.node(standby)]
  const pid = first.child.pid as number
  const direct = await load({ url: first.url, route, connections, seconds, pid })
  const sent = await load({ url: second.url, route, connections, seconds, pid: second.child.pid as number, behind: pid })
  return { direct, sent }
}

const sendingOn: Run = async (nodes, quick) => {
  const many = await loads(nodes, '/commands/order.buy', 64, quick ? 1 : 4)
  const one = await loads(nodes, '/commands/order.buy', 1, quick ? 1 : 2)
  return {
    value: many.sent.value,
    ofOwner: many.sent.value / many.direct.value,
    standbyUs: many.sent['ownerUs'] as number,
    ownerMoreUs: (many.sent['behindUs'] as number) - (many.direct['ownerUs'] as number),
    moreMs: (one.sent.p50Ms as number) - (one.direct.p50Ms as number),
  }
}

const reading: Run = async (nodes, quick) => {
  const { direct, sent } = await loads(nodes, '/queries/stock.left?sku=hot', 64, quick ? 1 : 4)
  return { value: sent.value, ofOwner: sent.value / direct.value }
}

/**
 * Measures the longest wait while the owner hands over to another node. Orders arrive at up to 60% of the owner's
 * capacity, from clients on the same machine as all nodes.
 */
const handingOver: Run = async (nodes) => {
  const perSecond = await nodes.steadyRate()
  const { owner } = await nodes.roles()
  const { worstMs, failed } = await orderDuring(
    names.map((name) => nodes.node(name).url),
    perSecond,
    () => nodes.drain(owner),
  )
  if (Object.keys(failed).length > 0) throw new Error(`Orders have failed: ${JSON.stringify(failed)}.`)
  return { value: worstMs }
}

const site = shared(({ directory }) => Site.start(directory))

const onSite =
  (injectFault: (site: Site, round: number) => Promise<Sample>): ContenderFactory =>
  async (workplace) => {
    const entered = await site.enter(workplace)
    return { run: ({ index }) => injectFault(entered, index), close: () => site.leave() }
  }

/** One contender for each injected fault. The benchmark fails if an order fails, is lost or is applied twice. */
const faults: Record<string, ContenderFactory> = Object.fromEntries([
  ...(['owner', 'standby'] as const).flatMap((role) =>
    nodeFaults.map((fault) => [`${role} ${fault}`, onSite((site) => site.injectNodeFault(role, fault))]),
  ),
  ...homeFaults.map((fault) => [`PostgreSQL ${fault}`, onSite((site, round) => site.injectHomeFault(fault, round))]),
])

export default bench('nodes', {
  comparisons: [
    comparison({
      unit: 'orders/s',
      contenders: { sendingOn: onGroup(sendingOn) },
      figures: [
        { name: 'orders sent to a standby, 64 connections', of: 'sendingOn' },
        { name: '… relative to orders sent to the owner', of: 'sendingOn', take: 'ofOwner', unit: '×' },
        { name: '… CPU of the standby per forwarded order', of: 'sendingOn', take: 'standbyUs', unit: 'µs', goal: { atMost: 15 } },
        { name: '… extra CPU of the owner per forwarded order', of: 'sendingOn', take: 'ownerMoreUs', unit: 'µs', goal: { atMost: 15 } },
        { name: '… added latency for one caller, p50', of: 'sendingOn', take: 'moreMs', unit: 'ms', goal: { atMost: 1 } },
      ],
    }),
    comparison({
      unit: 'queries/s',
      contenders: { reading: onGroup(reading) },
      figures: [
        { name: 'cached queries on a standby', of: 'reading' },
        { name: '… relative to the owner', of: 'reading', take: 'ofOwner', unit: '×', goal: { atLeast: 0.5 } },
      ],
    }),
    comparison({
      unit: 'ms',
      contenders: { handingOver: onGroup(handingOver) },
      figures: [{ name: 'handover: the longest wait for an outcome', of: 'handingOver', goal: { atMost: 300 } }],
    }),
    comparison({
      unit: 'ms',
      contenders: faults,
      figures: [
        { name: 'orders during the faults', of: 'owner killed', take: 'perSecond', unit: 'orders/s' },
        ...Object.keys(faults).map((of) => ({ name: `${of}: the longest wait`, of, goal: { atMost: 3_000 } })),
      ],
    }),
  ],
})
