/**
 * Starts and supervises the child processes that an edge depends on:
 *
 *   edge (this process) ──link──> owner ──link──> reader, if the app has queries
 *                                   └─────link──> authenticator, if the app has `identify`
 *
 * If the app has partitions, the agent takes the place of the owner, and starts the owners (`partition-processes.ts`).
 *
 * Only the child processes load the app's code. If a child hangs or exits, it is restarted, and callers notice only a
 * short delay.
 */
import { rmSync } from 'node:fs'
import { connect } from 'node:net'
import { limitTable } from '../app/options.ts'
import type { ServedApp } from './served-app-contract.ts'
import { unavailableMsMax, type NodeAddress } from '../link/contract.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import { newNodeIdentity } from '../cluster/node-identity.ts'
import { type Logger, logsEachCommand } from '../operate/observe/log.ts'
import { EdgeLink } from '../partitions/edge-link.ts'
import { detach } from '../std/async/detach.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { ChildSupervisor, type ExitInfo, forkBundled } from './child-supervisor.ts'
import type { LaunchConfig } from './launch-config.ts'
import type { OwnerConfig } from './owner-config.ts'
import { previousOwnerOf } from './owner-heartbeats.ts'
import { makePaths, type NodePaths, type ReaderRole } from './paths.ts'
import type { ReaderConfig } from './reader-main.ts'
import { readLastHeartbeat } from './heartbeat-file.ts'

/** The owner enforces the app's lower limits on waiting calls, so these limits matter only while no owner is connected. */
const waitingMax = 1_000_000
const waitingUnitsMax = 1024 ** 3
/** The maximum time that the reader or the authenticator may take to stop. */
const readerStopMsMax = 250

export interface NodeOptions extends LaunchConfig {
  readonly log: Logger
}

export function linkTo({ owner }: Pick<NodePaths, 'owner'>): EdgeLink {
  return new EdgeLink({ connect: () => connect(owner), unavailableMsMax, waitingMax, waitingUnitsMax })
}

export class NodeProcesses implements ServedApp {
  readonly apart = true
  readonly link: EdgeLink
  readonly paths: NodePaths = makePaths()
  readonly stopDeadline = new StopDeadline(() => this.limits.stopTimeoutMs)
  /** Resolves with the error if the node fails permanently. */
  readonly failure: Promise<HeadraceError>
  readonly #options: NodeOptions
  readonly #failure: PromiseWithResolvers<HeadraceError> = Promise.withResolvers()
  readonly #owner: ChildSupervisor<OwnerConfig>
  readonly #started: Promise<void>
  readonly #nodeIdentity = newNodeIdentity()
  #hasFailed = false
  #address: NodeAddress | null = null
  readonly #removeFolder = (): void => rmSync(this.paths.folder, { recursive: true, force: true })
  #readers: readonly ChildSupervisor<ReaderConfig>[] = []
  readonly #lifetime = new Lifetime()
  /** How the previous owner process ended and what it was working on, as passed to the most recent owner process at startup. */
  #previousOwner: OwnerConfig['previousOwner'] = null

  constructor(options: NodeOptions) {
    const { log, ...app } = options
    const { paths } = this
    this.#options = options
    this.failure = this.#failure.promise
    this.link = linkTo(paths)
    this.#owner = new ChildSupervisor<OwnerConfig>({
      name: 'owner',
      fork: () => forkBundled('owner-main'),
      heartbeatFiles: [paths.batchHeartbeatFile, paths.validationHeartbeatFile],
      loadsApp: true,
      log,
      stopDeadline: this.stopDeadline,
      launchConfig: (lastExit) => ({
        ...app,
        paths,
        nodeIdentity: this.#nodeIdentity,
        address: this.#address,
        logCommands: logsEachCommand(log),
        previousOwner: this.#recordExit(lastExit),
      }),
      onFailure: (error) => this.#fail(error),
    })
    process.once('exit', this.#removeFolder)
    this.#started = this.#start()
    // Prevents an unhandled rejection. The caller of `start()` still receives the error.
    this.#started.catch(() => undefined)
  }

  #recordExit(exit: ExitInfo | null): OwnerConfig['previousOwner'] {
    if (exit !== null) this.#previousOwner = previousOwnerOf(exit, this.#previousOwner?.sent)
    return this.#previousOwner
  }

  async load(): Promise<void> {
    await this.#owner.loaded
  }

  start(): Promise<void> {
    return this.#started
  }

  async #start(): Promise<void> {
    const roles = await this.#owner.loaded
    if (!this.#lifetime.isClosed) this.#readers = roles.map((role) => this.#startReader(role))
    await Promise.all([this.#owner, ...this.#readers].map(({ ready }) => ready))
    await this.link.describe()
  }

  get limits(): ServedApp['limits'] {
    return (
      this.link.limits ?? {
        jsonDepthMax: limitTable.jsonDepthMax.default,
        stopTimeoutMs: limitTable.stopTimeoutMs.default,
        watchIdentityMs: limitTable.watchIdentityMs.default,
      }
    )
  }

  #startReader(role: ReaderRole): ChildSupervisor<ReaderConfig> {
    const { log, ...app } = this.#options
    const { paths } = this
    return new ChildSupervisor<ReaderConfig>({
      name: role,
      fork: () => forkBundled('reader-main'),
      heartbeatFiles: [paths.readers[role].heartbeatFile],
      loadsApp: true,
      log,
      launchConfig: () => ({ ...app, paths, role }),
      onFailure: (error) => this.#fail(error),
    })
  }

  #fail(error: HeadraceError): void {
    this.#hasFailed = true
    this.link.close(error)
    this.#failure.resolve(error)
    // Stop all processes, because an owner without its reader would prevent other nodes from taking over home. A later call to
    // `stop()` still receives any error from this shutdown.
    this.stop().catch(() => undefined)
    // Log the failure only if the node had started. A startup failure has already been reported to the caller of `start()`.
    detach(
      this.#started.then(
        () => this.#options.log.error({}, `The node has failed: ${error.message}`),
        () => undefined,
      ),
    )
  }

  listens(...address: NodeAddress): void {
    this.#address = address
    // A restarted owner receives the address in its launch configuration instead.
    this.#started.then(() => this.link.operations.reached(...address)).catch(() => undefined)
  }

  ownerSign(): ReturnType<typeof readLastHeartbeat> {
    return readLastHeartbeat(this.paths.batchHeartbeatFile)
  }

  counts(metrics: () => Promise<string>): void {
    this.link.metrics = metrics
  }

  stop(): Promise<void> {
    return this.#lifetime.close(() => this.#stop())
  }

  async #stop(): Promise<void> {
    const deadline = this.stopDeadline
    deadline.begin()
    await this.link.finishCommands(deadline.msUntil('requests'))
    await this.#owner.stop(deadline.msUntil('owner'), this.#hasFailed)
    await Promise.all(this.#readers.map((reader) => reader.stop(Math.min(readerStopMsMax, deadline.msUntil('owner')))))
    this.link.close()
    process.off('exit', this.#removeFolder)
    this.#removeFolder()
  }

  release(): Promise<void> {
    return this.stop()
  }
}
