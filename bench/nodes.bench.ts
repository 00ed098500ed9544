/**
 * Runs three nodes on one PostgreSQL database. Measures what forwarding costs, and how long callers wait during faults.
 *
 * Each node has its own relay, so pausing that relay cuts the node off from PostgreSQL. During a fault, `headrace/client`
 * knows all nodes and sends 500 orders per second, which is what one process can send while it shares two cores with them.
 * The turn fails if an order fails, is lost, or is applied twice.
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import type { Server } from '../test/support/dev-servers/servers.ts'
import { waitsAround } from './driver/loops.ts'
import { sendLoad, steady } from './driver/wrk.ts'
import { type Bench, type Contender, type Context, group, type Turn } from './harness.ts'
import { postgresAt, startRelay, storeInPostgres, verified, withPort } from './servers/databases.ts'
import { signalNode, startNode, type Target } from './servers/processes.ts'
import { ordersOf, shop } from './shop/workload.ts'

interface Node extends Target {
  readonly name: string
  readonly relay: Server
}

const ordersPerSecond = 500
/** A fault lasts longer than a takeover, so that its end does not shorten a wait. */
const faultMs = 4_500
const token = randomUUID()
const headers = { authorization: `Bearer ${token}` }

async function startCluster(context: Context) {
  const postgres = await postgresAt(context, 0)
  const store = await storeInPostgres(postgres, shop)
  const nodes = new Map<string, Node>()

  async function start(name: string, relay: Server): Promise<void> {
    const BENCH_URL = withPort(store.environment['BENCH_URL'] as string, relay.port)
    const environment = { BENCH_URL, HEADRACE_NODE_NAME: name, HEADRACE_ADMIN_TOKEN: token }
    nodes.set(name, { ...(await startNode(context, store, { environment })), name, relay })
  }

  /** Waits until all nodes are ready. */
  async function roles({ signal }: Context): Promise<{ readonly owner: Node; readonly standby: Node }> {
    for (; ; await sleep(50, undefined, { signal })) {
      const response = await fetch(`${nodes.get('a')?.url}/admin/nodes`, { headers })
      const listed = ((await response.json()) as { nodes?: { name: string; state: string; owner: boolean }[] }).nodes ?? []
      const ready = listed.filter(({ state }) => state === 'ready')
      const [owner, standby] = [true, false].map((isOwner) => nodes.get(ready.find((node) => node.owner === isOwner)?.name ?? ''))
      if (ready.length === nodes.size && owner !== undefined && standby !== undefined) return { owner, standby }
    }
  }

  for (const name of ['a', 'b', 'c']) await start(name, await startRelay(context, postgres.server, 1))
  return { server: postgres.server, store, nodes, start, roles }
}

const forwarding = group({
  async open(context) {
    const { owner, standby } = await (await startCluster(context)).roles(context)
    return { owner: steady(owner, ordersOf(1), 64), standby: steady(standby, ordersOf(1), 64) }
  },
  report: ({ ratio }) => [
    [
      ['measurement', 'result'],
      ['rate of orders sent to a standby, relative to the owner', ratio('standby', 'owner')],
    ],
  ],
})

const faults = group({
  warmUp: false,
  async open(context) {
    const { server, store, nodes, start, roles } = await startCluster(context)
    for (const node of nodes.values()) await sendLoad(context, node, { requests: ordersOf(1), connections: 16, seconds: 1 })

    const during = (role: 'owner' | 'standby', fault: (node: Node, turn: Turn) => Promise<unknown>): Contender =>
      verified(store, async (turn) => {
        const node = (await roles(turn))[role]
        const { maxMs } = await waitsAround(turn, [...nodes.values()], ordersPerSecond, () => fault(node, turn))
        if (fault === kill) await start(node.name, node.relay)
        return maxMs / 1_000
      })
    const kill = (node: Node): Promise<void> => {
      signalNode(node, 'SIGKILL')
      return sleep(faultMs)
    }
    return {
      killed: during('owner', kill),
      frozen: during('owner', async (node) => {
        signalNode(node, 'SIGSTOP')
        await sleep(faultMs)
        signalNode(node, 'SIGCONT')
      }),
      cut: during('owner', async ({ relay }) => {
        relay.pause()
        await sleep(faultMs)
        relay.resume()
      }),
      drained: during('owner', async ({ url, name }) => {
        for (const action of ['drain', 'resume']) {
          const response = await fetch(`${url}/admin/nodes/${name}/${action}`, { method: 'POST', headers })
          if (!response.ok) throw new Error(`The node did not ${action}: ${await response.text()}`)
          await sleep(2_000)
        }
      }),
      standby: during('standby', kill),
      // The outage grows with the round, so that PostgreSQL returns at different points of the nodes' retry delays.
      postgres: during('owner', async (_, { round }) => {
        await server.kill()
        await sleep(300 + 1_800 * (round % 3))
        await server.restart()
        return performance.now()
      }),
    }
  },
  report: ({ of }) => [
    [
      ['fault', 'longest wait, seconds'],
      ['the owner is killed', of('killed')],
      ['… frozen', of('frozen')],
      ['… cut off from PostgreSQL', of('cut')],
      ['… drained', of('drained')],
      ['a standby is killed', of('standby')],
      ['PostgreSQL is killed, counted from its return', of('postgres')],
    ],
  ],
})

export default { libraries: [], groups: { forwarding, faults } } satisfies Bench
