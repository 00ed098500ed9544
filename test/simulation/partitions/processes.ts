/**
 * Simulates the processes that run the partitions of a node. They are children of the node's agent, and run the real
 * build. This file replaces src/process/partition-processes.ts and the supervisor that it uses.
 */
import { connect } from 'node:net'
import type { OpenAppOptions, RunningApp } from '../../../dist/cluster/open-app.js'
import { LinkClient } from '../../../dist/link/client.js'
import { unavailableMsMax } from '../../../dist/link/contract.js'
import { forward } from '../../../dist/link/forward.js'
import type { PartitionLaunch, PartitionProcess } from '../../../dist/partitions/contract.js'
import { openPartition } from '../../../dist/partitions/open-partition.js'
import { HeadraceError } from '../../../dist/std/errors/errors.js'
import { type OwnerHost, type OwnerProcess, type PreviousOwner, startOwnerProcess } from '../owner-process.ts'
import { currentProcess, type Process, world } from '../world.ts'

/** The bounds of the time that a new process needs to load the app, in milliseconds. */
const loadMsMin = 50
const loadMsMax = 200
/** A child exits within this time after its parent, in milliseconds. A paused child exits only after it has been resumed. */
const orphanMsMax = 250
/** The number of consecutive restarts that may fail before the supervisor gives up. */
const startAttemptsMax = 8

const localLink = (path: string): LinkClient =>
  new LinkClient({ connect: () => connect(path), unavailableMsMax, waitingMax: 10_000, waitingUnitsMax: 1024 ** 3, expectsOwner: true })

export class PartitionProcesses {
  /** The number of processes that the node has started. */
  startCount = 0
  /** While this is true, every new process fails before it has loaded the app. */
  areStartsFailing = false
  readonly #host: OwnerHost
  readonly #running = new Set<{ readonly index: number; readonly process: Process }>()

  constructor(host: OwnerHost) {
    this.#host = host
  }

  /** The live processes, including those whose agent has exited. */
  get running(): { readonly index: number; readonly process: Process }[] {
    return [...this.#running]
  }

  /** Starts and supervises the process of a partition. Call this in the agent, whose socket is `agentPath`. */
  start(launch: PartitionLaunch, agentPath: string): PartitionProcess {
    const agent = currentProcess()
    const { index } = launch.partition
    const path = `${agentPath}/${index}/${this.startCount++}`
    const [started, failure, exited] = [
      Promise.withResolvers<void>(),
      Promise.withResolvers<HeadraceError>(),
      Promise.withResolvers<void>(),
    ]
    let child: OwnerProcess | undefined
    let link: LinkClient | undefined
    let isStopping = false
    /** A process that is opening its home finishes that before it stops. */
    let isOpening = false
    const open = (options: OpenAppOptions): Promise<RunningApp> => {
      if (this.areStartsFailing) throw new HeadraceError('app-failed', 'The process has no memory.')
      isOpening = true
      const toAgent = localLink(agentPath)
      const allPartitions = {
        ask: toAgent.ask.bind(toAgent),
        watchOnAgent: toAgent.watch.bind(toAgent),
        deliver: forward(() => toAgent).operations.deliver,
      }
      return openPartition({ ...options, allPartitions }, launch, `${path}/edges`)
    }
    const run = (previousOwner: PreviousOwner | null, failures: number): void => {
      let hasRun = false
      isOpening = false
      const onExit = (ended: PreviousOwner): void => {
        if (isStopping) exited.resolve()
        else if (hasRun) run(ended, 0)
        else if (previousOwner !== null && failures < startAttemptsMax) run(previousOwner, failures + 1)
        else {
          const error = new HeadraceError('app-failed', `The process of partition ${index} ended before it was ready.`)
          started.reject(error)
          failure.resolve(error)
          exited.resolve()
        }
      }
      child = startOwnerProcess(this.#host, {
        role: `partition-${index}`,
        parent: agent,
        path,
        previousOwner,
        loadMs: loadMsMin + world.random.next() * (loadMsMax - loadMsMin),
        open,
        onReady() {
          hasRun = true
          isOpening = false
          if (isStopping) child?.stop()
          world.schedule(0, agent, started.resolve)
        },
        onExit: (ended) => void world.schedule(0, agent, () => onExit(ended)),
      })
      this.#track(index, child.process, agent)
    }
    run(null, 0)
    return {
      path: `${path}/edges`,
      ready: started.promise.then(() => {
        if (isStopping) throw new HeadraceError('stopping')
        link = localLink(path)
        return link
      }),
      failure: failure.promise,
      async stop(withinMs) {
        isStopping = true
        if (!isOpening) child?.stop()
        const timer = setTimeout(() => child?.process.kill('it did not stop in time'), withinMs)
        await exited.promise
        clearTimeout(timer)
        link?.close()
      },
    }
  }

  #track(index: number, process: Process, agent: Process): void {
    const entry = { index, process }
    this.#running.add(entry)
    process.exitHandlers.push(() => this.#running.delete(entry))
    agent.exitHandlers.push(() => {
      if (process.alive) world.schedule(world.random.next() * orphanMsMax, process, () => process.kill('its agent has gone'))
    })
  }
}
