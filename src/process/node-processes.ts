/**
 * The processes behind an edge:
 *
 *   edge (this process) ──link──> owner ──link──> reader, if the app has queries
 *                                   └─────link──> authenticator, if the app has `identify`
 *
 * This process loads no code of the app. The other processes do; when one of them
 * hangs or ends, it is started anew, and callers only wait a little longer.
 */
import { rmSync } from 'node:fs'
import { connect } from 'node:net'
import { limitTable } from '../app/options.ts'
import type { ServedApp } from '../edge/contract.ts'
import { LinkClient } from '../link/client.ts'
import { unavailableMsMax, type NodeAddress } from '../link/contract.ts'
import { newNodeIdentity } from '../cluster/node-identity.ts'
import { type Logger, logsEachCommand } from '../observe/log.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach } from '../std/async/detach.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { ChildSupervisor, type ExitInfo, forkBundled } from './child-supervisor.ts'
import type { LaunchConfig } from './launch-config.ts'
import type { OwnerConfig } from './owner-main.ts'
import { previousOwnerOf } from './owner-activity.ts'
import { makePaths, type NodePaths, type ReaderRole } from './paths.ts'
import type { ReaderConfig } from './reader-main.ts'
import { readLastHeartbeat } from './heartbeat-file.ts'

/** What one edge lets wait for an answer. The owner lets fewer wait, by the limits of the app: this is for the time without one. */
const waitingMax = 1_000_000
const waitingUnitsMax = 1024 ** 3
/** How much longer than its own stopTimeoutMs the app may take to stop. */
const stopSlackMs = 500
/** Longest time for the reader or the authenticator to stop, in milliseconds. */
const readerStopMsMax = 250

export interface NodeOptions extends LaunchConfig {
  readonly log: Logger
}

/** The link of an edge to the owner of its node. */
export function linkTo({ owner }: Pick<NodePaths, 'owner'>): LinkClient {
  return new LinkClient({ connect: () => connect(owner), unavailableMsMax, waitingMax, waitingUnitsMax })
}

export class NodeProcesses implements ServedApp {
  readonly apart = true
  readonly link: LinkClient
  readonly paths: NodePaths = makePaths()
  /** Resolves when the node cannot go on, with the reason. */
  readonly failure: Promise<HeadraceError>
  readonly #options: NodeOptions
  readonly #failure: Deferred<HeadraceError> = deferred()
  readonly #owner: ChildSupervisor<OwnerConfig>
  readonly #started: Promise<void>
  readonly #nodeIdentity = newNodeIdentity()
  #hasFailed = false
  #address: NodeAddress | null = null
  readonly #removeFolder = (): void => rmSync(this.paths.folder, { recursive: true, force: true })
  #readers: readonly ChildSupervisor<ReaderConfig>[] = []
  readonly #lifetime = new Lifetime()
  /** What the last owner was told of the one before. */
  #previousOwner: OwnerConfig['past'] = null

  constructor(options: NodeOptions) {
    const { log, ...app } = options
    const { paths } = this
    this.#options = options
    this.failure = this.#failure.promise
    this.link = linkTo(paths)
    this.#owner = new ChildSupervisor<OwnerConfig>({
      name: 'owner',
      fork: () => forkBundled('owner-main'),
      heartbeatFiles: [paths.batchSigns, paths.checkSigns],
      loadsApp: true,
      log,
      launchConfig: (lastExit) => ({
        ...app,
        paths,
        life: this.#nodeIdentity,
        address: this.#address,
        logCommands: logsEachCommand(log),
        past: this.#recordExit(lastExit),
      }),
      onFailure: (error) => this.#fail(error),
    })
    process.once('exit', this.#removeFolder)
    this.#started = this.#start()
    // Whoever starts the node hears it.
    this.#started.catch(() => undefined)
  }

  #recordExit(exit: ExitInfo | null): OwnerConfig['past'] {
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
    return this.link.limits ?? { jsonDepthMax: limitTable.jsonDepthMax.default, stopTimeoutMs: limitTable.stopTimeoutMs.default }
  }

  #startReader(role: ReaderRole): ChildSupervisor<ReaderConfig> {
    const { log, ...app } = this.#options
    const { paths } = this
    return new ChildSupervisor<ReaderConfig>({
      name: role,
      fork: () => forkBundled('reader-main'),
      heartbeatFiles: [paths.readers[role].signs],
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
    // An owner without its reader would keep home from other nodes. Whoever stops the node hears how that went.
    this.stop().catch(() => undefined)
    // Whoever started it heard why it cannot start; of a later end only the log tells.
    detach(
      this.#started.then(
        () => this.#options.log.error({}, `The node has failed: ${error.message}`),
        () => undefined,
      ),
    )
  }

  listens(...address: NodeAddress): void {
    this.#address = address
    // An owner that is started anew hears it with its order.
    this.#started.then(() => this.link.operations.reached(...address)).catch(() => undefined)
  }

  ownerSign(): ReturnType<typeof readLastHeartbeat> {
    return readLastHeartbeat(this.paths.batchSigns)
  }

  counts(metrics: () => Promise<string>): void {
    this.link.metrics = metrics
  }

  stop(): Promise<void> {
    return this.#lifetime.close(() => this.#stop())
  }

  async #stop(): Promise<void> {
    await this.#owner.stop(this.limits.stopTimeoutMs + stopSlackMs, this.#hasFailed)
    await Promise.all(this.#readers.map((reader) => reader.stop(readerStopMsMax)))
    this.link.close()
    process.off('exit', this.#removeFolder)
    this.#removeFolder()
  }

  release(): Promise<void> {
    return this.stop()
  }
}
