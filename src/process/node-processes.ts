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
import type { Served } from '../edge/contract.ts'
import { LinkClient } from '../link/client.ts'
import { awayMsMax, type NodeAddress } from '../link/contract.ts'
import { newLife } from '../cluster/node-identity.ts'
import { type Logger, wantsCommands } from '../observe/log.ts'
import { type Deferred, deferred } from '../std/async/deferred.ts'
import { detach } from '../std/async/detach.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Child, type Ended, forkBundled } from './child-supervisor.ts'
import type { AppOrder } from './launch-config.ts'
import type { OwnerOrder } from './owner-main.ts'
import { pastOwner } from './owner-activity.ts'
import { makePaths, type NodePaths, type ReaderRole } from './paths.ts'
import type { ReaderOrder } from './reader-main.ts'
import { lastSign } from './heartbeat-file.ts'

/** What one edge lets wait for an answer. The owner lets fewer wait, by the limits of the app: this is for the time without one. */
const waitingMax = 1_000_000
const waitingUnitsMax = 1024 ** 3
/** How much longer than its own stopTimeoutMs the app may take to stop. */
const stopSlackMs = 500
/** Longest time for the reader or the authenticator to stop, in milliseconds. */
const readerStopMsMax = 250

export interface NodeOptions extends AppOrder {
  readonly log: Logger
}

/** The link of an edge to the owner of its node. */
export function linkTo({ owner }: Pick<NodePaths, 'owner'>): LinkClient {
  return new LinkClient({ connect: () => connect(owner), awayMsMax, waitingMax, waitingUnitsMax })
}

export class Node implements Served {
  readonly apart = true
  readonly link: LinkClient
  readonly paths: NodePaths = makePaths()
  /** Resolves when the node cannot go on, with the reason. */
  readonly failure: Promise<HeadraceError>
  readonly #options: NodeOptions
  readonly #failure: Deferred<HeadraceError> = deferred()
  readonly #owner: Child<OwnerOrder>
  readonly #started: Promise<void>
  readonly #life = newLife()
  #hasFailed = false
  #address: NodeAddress | null = null
  readonly #removeFolder = (): void => rmSync(this.paths.folder, { recursive: true, force: true })
  #readers: readonly Child<ReaderOrder>[] = []
  readonly #lifetime = new Lifetime()
  /** What the last owner was told of the one before. */
  #past: OwnerOrder['past'] = null

  constructor(options: NodeOptions) {
    const { log, ...app } = options
    const { paths } = this
    this.#options = options
    this.failure = this.#failure.promise
    this.link = linkTo(paths)
    this.#owner = new Child<OwnerOrder>({
      name: 'owner',
      fork: () => forkBundled('owner-main'),
      signs: [paths.batchSigns, paths.checkSigns],
      readsApp: true,
      log,
      order: (past) => ({
        ...app,
        paths,
        life: this.#life,
        address: this.#address,
        logCommands: wantsCommands(log),
        past: this.#remember(past),
      }),
      failed: (error) => this.#fail(error),
    })
    process.once('exit', this.#removeFolder)
    this.#started = this.#start()
    // Whoever starts the node hears it.
    this.#started.catch(() => undefined)
  }

  #remember(ended: Ended | null): OwnerOrder['past'] {
    if (ended !== null) this.#past = pastOwner(ended, this.#past?.sent)
    return this.#past
  }

  async load(): Promise<void> {
    await this.#owner.loaded
  }

  start(): Promise<void> {
    return this.#started
  }

  async #start(): Promise<void> {
    const roles = await this.#owner.loaded
    if (!this.#lifetime.isOver) this.#readers = roles.map((role) => this.#startReader(role))
    await Promise.all([this.#owner, ...this.#readers].map(({ ready }) => ready))
    await this.link.describe()
  }

  get limits(): Served['limits'] {
    return this.link.limits ?? { jsonDepthMax: limitTable.jsonDepthMax.default, stopTimeoutMs: limitTable.stopTimeoutMs.default }
  }

  #startReader(role: ReaderRole): Child<ReaderOrder> {
    const { log, ...app } = this.#options
    const { paths } = this
    return new Child<ReaderOrder>({
      name: role,
      fork: () => forkBundled('reader-main'),
      signs: [paths.readers[role].signs],
      readsApp: true,
      log,
      order: () => ({ ...app, paths, role }),
      failed: (error) => this.#fail(error),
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

  ownerSign(): ReturnType<typeof lastSign> {
    return lastSign(this.paths.batchSigns)
  }

  counts(figures: () => Promise<string>): void {
    this.link.figures = figures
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
