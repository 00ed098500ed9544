/** Faults of one of the app's database servers, and faults that affect the whole network. */
import { network } from '../net/network.ts'
import type { Session } from '../postgres/contract.ts'
import { lagMsMax } from '../postgres/standby.ts'
import type { Process } from '../world.ts'
import { type Fault, ownerOf, randomDurationMs, type SimulationContext } from './fault.ts'

const serverFault = (run: Fault['run']): Fault => ({ at: 'server', run })

/**
 * The statements after which a fault can be triggered: those that change the owner or the contents of home. The last
 * pattern matches any statement.
 */
const trapPatterns = [
  /for update$/,
  /for no key update$/,
  /^\/\* table versions/,
  /^update headrace.headrace_home set node/,
  /^update headrace.headrace_home set epoch/,
  /^update headrace.headrace_home set successor/,
  /^with held as/,
  /pg_terminate_backend/,
  /^insert into headrace.headrace_command/,
  /^insert into headrace.headrace_node/,
  /./,
]

/** Like `trapPatterns`, but for a database other than home. Matches the statements of a two-phase commit and of its recovery. */
const branchTrapPatterns = [
  /^prepare transaction/,
  /^(commit|rollback) prepared/,
  /^insert into headrace.headrace_branch/,
  /^insert into headrace.headrace_epoch/,
  /from headrace.headrace_epoch/,
  /from pg_prepared_xacts/,
  /./,
]

/** Returns the process of a partition if the session belongs to one, and otherwise the owner process of the session's host. */
function ownerBehind({ nodes }: SimulationContext, { host, socket }: Session): Process | null {
  const node = nodes.find((each) => each.host === host)
  const client = socket.connection?.directions[0].endpoint.process
  return node?.partitions.running.find(({ process }) => process === client)?.process ?? node?.owner ?? null
}

export const homeFaults: Readonly<Record<string, Fault>> = {
  killHome: serverFault(async ({ world }, _, random, server) => {
    server.crash()
    await world.sleep(200 + random.int(random.pick([500, 8_000])))
    server.start()
  }),
  /** Crashes the server and promotes a lagging standby. In a run whose rules cannot allow for lost commits, the server only restarts. */
  failover: serverFault(async ({ world, mayLoseCommits }, _, random, server) => {
    server.crash()
    await world.sleep(1_000 + random.int(random.pick([1_000, 9_000])))
    if (mayLoseCommits) server.failOver(random.pick([0, 50, 500, lagMsMax]))
    else server.start()
  }),
  stopHome: serverFault(async ({ world }, _, random, { process }) => {
    process.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    process.resume()
  }),
  slowCommits: serverFault(async ({ world }, _, random, server) => {
    const restore = server.slowDown(random.pick([50, 500, 3_000]))
    await world.sleep(random.int(8_000))
    restore()
  }),
  fullDisk: serverFault(async ({ world }, _, random, server) => {
    server.isDiskFull = true
    await world.sleep(random.int(3_000))
    server.isDiskFull = false
  }),
  resets: serverFault(async (_, __, random) => {
    for (const connection of [...network.connections]) if (random.chance(0.5)) network.reset(connection)
  }),
  slowNetwork: serverFault(async ({ world }, _, random) => {
    network.latencyFactor = random.pick([5, 30, 100])
    await world.sleep(random.int(5_000))
    network.latencyFactor = 1
  }),
  /** Injects a random fault immediately after a statement that matches a random pattern. */
  trap: serverFault(async (context, _, random, server) => {
    const { world, home, nodes, outside } = context
    const pattern = random.pick(nodes.length > 1 && server === home ? trapPatterns : branchTrapPatterns)
    let matchesLeft = 1 + random.int(4)
    let undo = (): void => {}
    const injectFault = random.pick([
      (_: string, session: Session) => ownerBehind(context, session)?.kill('killed after a statement'),
      (host: string) => {
        const node = nodes.find((each) => each.host === host)
        for (const process of node?.processes ?? []) process.kill('killed after a statement')
        undo = () => node?.start()
      },
      (_: string, session: Session) => {
        const owner = ownerBehind(context, session)
        owner?.stop()
        undo = () => owner?.resume()
      },
      (host: string) => {
        const { processes = [] } = nodes.find((each) => each.host === host) ?? {}
        for (const process of processes) process.stop()
        undo = () => {
          for (const process of processes) process.resume()
        }
      },
      (_: string, { socket }: Session) => socket.connection !== null && network.reset(socket.connection),
      (host: string) => {
        undo = network.cut([host], [server.name])
      },
      () => {
        world.schedule(0, outside, () => server.crash())
        undo = () => server.start()
      },
    ])
    server.afterStatement = (session, text) => {
      if (!pattern.test(text) || --matchesLeft > 0) return
      server.afterStatement = null
      world.log(`the trap at '${text.slice(0, 40).replaceAll('\n', ' ')}' of ${session.host}`)
      injectFault(session.host, session)
    }
    // Sometimes kill the owner, because some of the trapped statements run only when a node takes over home.
    if (random.chance(0.5)) ownerOf(context)?.someOwner(random)?.kill()
    await world.sleep(random.int(8_000))
    server.afterStatement = null
    undo()
  }),
}
