/** Faults of the database, and of the network as a whole. */
import { network } from '../net/network.ts'
import type { Session } from '../postgres/contract.ts'
import { lagMsMax } from '../postgres/standby.ts'
import { type Fault, ownerOf, randomDurationMs } from './fault.ts'

const homeFault = (run: Fault['run']): Fault => ({ at: 'home', run })

/** Statements that change who owns home, or what it holds; and any other. */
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

/** The same for a database beside home: the steps of a branch, and of recovery. */
const branchTrapPatterns = [
  /^prepare transaction/,
  /^(commit|rollback) prepared/,
  /^insert into headrace.headrace_branch/,
  /^insert into headrace.headrace_epoch/,
  /from headrace.headrace_epoch/,
  /from pg_prepared_xacts/,
  /./,
]

export const homeFaults: Readonly<Record<string, Fault>> = {
  killHome: homeFault(async ({ world, home }, _, random) => {
    home.crash()
    await world.sleep(200 + random.int(random.pick([500, 8_000])))
    home.start()
  }),
  /** Databases beside home, queues and sagas are promised nothing then. */
  failover: homeFault(async ({ world, home, nodes, components }, _, random) => {
    home.crash()
    await world.sleep(1_000 + random.int(random.pick([1_000, 9_000])))
    if (nodes.length > 1 && components.length === 0) home.failOver(random.pick([0, 50, 500, lagMsMax]))
    else home.start()
  }),
  stopHome: homeFault(async ({ world, home: { process } }, _, random) => {
    process.stop()
    await world.sleep(randomDurationMs(random, 8_000))
    process.resume()
  }),
  slowCommits: homeFault(async ({ world, home }, _, random) => {
    const before = home.commitMsMax
    home.commitMsMax = random.pick([50, 500, 3_000])
    await world.sleep(random.int(8_000))
    home.commitMsMax = before
  }),
  fullDisk: homeFault(async ({ world, home }, _, random) => {
    home.isDiskFull = true
    await world.sleep(random.int(3_000))
    home.isDiskFull = false
  }),
  resets: homeFault(async (_, __, random) => {
    for (const connection of [...network.connections]) if (random.chance(0.5)) network.reset(connection)
  }),
  slowNetwork: homeFault(async ({ world }, _, random) => {
    network.latencyFactor = random.pick([5, 30, 100])
    await world.sleep(random.int(5_000))
    network.latencyFactor = 1
  }),
  /** Something happens just after a statement. */
  trap: homeFault(async (context, _, random) => {
    const { world, home, nodes, outside } = context
    const pattern = random.pick(nodes.length > 1 ? trapPatterns : branchTrapPatterns)
    let matchesLeft = 1 + random.int(4)
    let undo = (): void => {}
    const injectFault = random.pick([
      (host: string) => nodes.find((node) => node.host === host)?.owner?.kill('killed after a statement'),
      (host: string) => {
        const node = nodes.find((each) => each.host === host)
        for (const process of node?.processes ?? []) process.kill('killed after a statement')
        undo = () => node?.start()
      },
      (host: string) => {
        const { owner } = nodes.find((each) => each.host === host) ?? {}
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
        undo = network.cut([host], [home.name])
      },
      () => {
        world.schedule(0, outside, () => home.crash())
        undo = () => home.start()
      },
    ])
    home.afterStatement = (session, text) => {
      if (!pattern.test(text) || --matchesLeft > 0) return
      home.afterStatement = null
      world.log(`the trap at '${text.slice(0, 40).replaceAll('\n', ' ')}' of ${session.host}`)
      injectFault(session.host, session)
    }
    // Somebody has to take home for it.
    if (random.chance(0.5)) ownerOf(context)?.owner?.kill()
    await world.sleep(random.int(8_000))
    home.afterStatement = null
    undo()
  }),
}
