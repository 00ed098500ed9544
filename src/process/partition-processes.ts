/**
 * Runs each partition of a node in a child process of the node's agent, so that each has its own core. The child runs
 * `owner-main.ts`, and is supervised like the owner of an app without partitions. It shares the node's reader.
 */
import { rmSync } from 'node:fs'
import { connect } from 'node:net'
import { availableParallelism } from 'node:os'
import { waitingMax, waitingUnitsMax } from '../cluster/pending-command.ts'
import { LinkClient } from '../link/client.ts'
import { unavailableMsMax } from '../link/contract.ts'
import { forward } from '../link/forward.ts'
import type { StopDeadline } from '../link/stop-deadline.ts'
import type { Logger } from '../operate/observe/log.ts'
import type { AllPartitions, PartitionLaunch, PartitionProcess } from '../partitions/contract.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Semaphore } from '../std/async/semaphore.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { ChildSupervisor, forkBundled } from './child-supervisor.ts'
import { previousOwnerOf } from './owner-heartbeats.ts'
import type { OwnerConfig } from './owner-config.ts'
import { makePaths } from './paths.ts'

const loadMsMax = 60_000

/** Loading the app keeps a core busy. Without this limit, a node with many partitions would have none ready for a long time. */
const loadSlots = new Semaphore(availableParallelism())
/** A stopping node needs all of its successors at once, and a load that waits for a disk or a network leaves its core idle. */
const urgentLoadSlots = new Semaphore(2 * availableParallelism())

function localLink(path: string): LinkClient {
  return new LinkClient({ connect: () => connect(path), unavailableMsMax, waitingMax, waitingUnitsMax, expectsOwner: true })
}

/** `agent` is the configuration of this process. */
export function startProcess(launch: PartitionLaunch, agent: OwnerConfig, agentLog: Logger, stopDeadline: StopDeadline): PartitionProcess {
  const paths = { ...makePaths(agent.paths.folder), readers: agent.paths.readers }
  const lifetime = new Lifetime(() => new HeadraceError('stopping'))
  const failure = Promise.withResolvers<HeadraceError>()
  const { index } = launch.partition
  let supervisor: ChildSupervisor<OwnerConfig> | undefined
  let link: LinkClient | undefined
  let previousOwner: OwnerConfig['previousOwner'] = null
  const start = async (): Promise<LinkClient> => {
    const slots = launch.isUrgent === true ? urgentLoadSlots : loadSlots
    await slots.acquire()
    try {
      lifetime.throwIfClosed()
      supervisor = new ChildSupervisor<OwnerConfig>({
        name: `process of partition ${index}`,
        fork: () => forkBundled('owner-main'),
        heartbeatFiles: [paths.batchHeartbeatFile, paths.validationHeartbeatFile],
        loadsApp: true,
        stopDeadline,
        log: withPartition(agentLog, index),
        launchConfig: (exit) => {
          if (exit !== null) previousOwner = previousOwnerOf(exit, previousOwner?.sent)
          return { ...agent, paths, address: null, previousOwner, launch: { ...launch, agent: agent.paths.owner } }
        },
        onFailure: failure.resolve,
      })
      await withTimeout(supervisor.loaded, loadMsMax, () => {
        throw new HeadraceError('app-failed', `The process of partition ${index} did not load the app within ${loadMsMax} ms.`)
      })
    } finally {
      slots.release()
    }
    await supervisor.ready
    lifetime.throwIfClosed()
    link = localLink(paths.owner)
    return link
  }
  return {
    path: paths.partition,
    ready: start(),
    failure: failure.promise,
    stop: (withinMs) =>
      lifetime.close(async () => {
        await supervisor?.stop(withinMs)
        link?.close()
        rmSync(paths.folder, { recursive: true, force: true })
      }),
  }
}

/** Connects a partition's process to its agent. The agent collects the metrics of this process like those of an edge. */
export function linkToAgent(path: string, metrics: () => Promise<string>): AllPartitions {
  const link = localLink(path)
  link.metrics = metrics
  const { ask, watch, operations } = forward(() => link)
  return { ask, watchOnAgent: watch, deliver: operations.deliver, findNamed: operations.findNamed }
}

function withPartition(log: Logger, partition: number): Logger {
  const logAt = (level: 'debug' | 'info' | 'warn' | 'error') => (fields: object, message: string) =>
    log[level]({ ...fields, partition }, message)
  return { ...log, debug: logAt('debug'), info: logAt('info'), warn: logAt('warn'), error: logAt('error') }
}
