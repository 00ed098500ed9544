/** Faults that interrupt the two-phase commit of a batch in an app with several nodes and several databases. */
import { network } from '../net/network.ts'
import type { Node } from '../node.ts'
import type { Postgres } from '../postgres/server.ts'
import type { Fault, SimulationContext } from './fault.ts'

/** How long a fault waits for a batch, and how often it wakes the callers meanwhile, in milliseconds. */
const batchWaitMsMax = 4_000
const wakeEveryMs = 200

/** Each function interrupts the owner, and returns a function that ends the interruption. */
const ownerFaults: Readonly<Record<string, (node: Node, home: Postgres) => () => void>> = {
  'goes on': () => () => {},
  'is killed'({ owner }) {
    owner?.kill()
    return () => {}
  },
  'is stopped'({ owner }) {
    owner?.stop()
    return () => owner?.resume()
  },
  'is cut from home': ({ host }, home) => network.cut([host], [home.name]),
}

/** Calls `run` with the owner right after the next prepare on `server`, or right after home's next decision to commit. */
function trapBatch({ home, nodes }: SimulationContext, server: Postgres, run: (owner: Node) => void): void {
  let decidingSession: number | null = null
  server.afterStatement = ({ host, pid }, text) => {
    if (server === home && text.startsWith('insert into headrace.headrace_decision')) decidingSession = pid
    const isDue = server === home ? pid === decidingSession && text === 'commit' : text.startsWith('prepare transaction')
    const owner = nodes.find((node) => node.host === host)
    if (!isDue || owner === undefined) return
    server.afterStatement = null
    run(owner)
  }
}

export const twoPhaseFaults: Readonly<Record<string, Fault>> = {
  /**
   * Interrupts the owner before or after the decision, and slows down a server that has prepared, or cuts some nodes from
   * it. Phase 2 is then late while other nodes read, or the next owner cannot take over the server that the old owner reaches.
   */
  interruptBatch: {
    at: 'server',
    async run(context, _, random) {
      const { world, home, servers, nodes } = context
      if (nodes.length === 1 || servers.length === 1) return
      const server = random.pick(servers.filter((each) => each !== home))
      const trapped = random.pick([server, home, home])
      const [what, interrupt] = random.pick(Object.entries(ownerFaults))
      const [cutsOwner, cutsOthers] = [random.chance(0.5), random.chance(0.6)]
      const isSlow = random.chance(0.3)
      const repairs: (() => void)[] = []
      trapBatch(context, trapped, (owner) => {
        const hosts = nodes.filter((node) => !isSlow && (node === owner ? cutsOwner : cutsOthers)).map(({ host }) => host)
        world.log(
          `after the ${trapped === home ? 'decision' : 'prepare'}, ${owner.name} ${what}, and ${server.name} is ${isSlow ? 'slow' : `cut from [${hosts}]`}`,
        )
        repairs.push(interrupt(owner, home), isSlow ? server.slowDown(3_000) : network.cut(hosts, [server.name]))
      })
      for (const since = world.now; repairs.length === 0 && world.now - since < batchWaitMsMax; await world.sleep(wakeEveryMs))
        context.wakeCallers()
      trapped.afterStatement = null
      for (const repair of random.chance(0.7) ? repairs : repairs.reverse()) {
        await world.sleep(random.int(random.pick([500, 6_000, 6_000])))
        context.wakeCallers()
        repair()
      }
    },
  },
}
