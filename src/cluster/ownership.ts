/**
 * Whether this node owns home, and who does otherwise.
 *
 *   standby ──home is free──> changing ──opened──> owner
 *      ▲                                             │
 *      └──────── changing <──handed over, or replaced┘
 *
 * `link` is where commands go: the owner in this process, or the way to the node
 * that owns home (`standby-link.ts`). While home changes its owner there is none.
 */
import type { OpenHome } from '../home/contract.ts'
import type { ClusterState, NodeInfo, SharedHome } from '../home/cluster-contract.ts'
import type { LinkClient } from '../link/client.ts'
import type { AppDescription } from '../link/contract.ts'
import { forward } from '../link/forward.ts'
import type { LinkServer, LinkServerOptions } from '../link/server.ts'
import { type OpenOwnerOptions, openOwner } from '../owner/open.ts'
import { commandTopic } from '../command-log/contract.ts'
import { closeEngines } from '../owner/command-queue/open.ts'
import { describeOwnedApp, type Owner } from '../owner/owner.ts'
import type { Queries } from '../owner/queries/queries.ts'
import { detach } from '../std/async/detach.ts'
import { publish } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { withAbort, withTimeout } from '../std/async/timeout.ts'
import { HeartbeatLoop } from './heartbeat-loop.ts'
import { repeatUntilFresh, type Moment } from './response-age.ts'
import { Eligibility, probeQueue, checkPrerequisites } from './eligibility.ts'
import type { CacheFreshness } from './cache-freshness.ts'
import { listenForPeers } from './peers.ts'
import { PeerChallenge } from './peer-challenge.ts'
import { NodeReadiness } from './readiness.ts'
import { type PendingQueue, StandbyLink } from './standby-link.ts'
import { hasNewerCommands, isOwnerLate, shouldTakeOver, successorOf } from './election.ts'

/** A node that gives no sign for so long is forgotten, in milliseconds. */
const nodeExpiryMs = 60_000
/** Longest wait of a node that stands by for a database that is away, once home is free, in milliseconds: another one may reach it. */
const openMsMax = 1_000
/** Longest wait for queues to close that have nothing to finish, in milliseconds: one may be silent. */
const closeMsMax = 500

/** Errors by which a node hears that another one has taken home before it could serve it. */
const overtakenCodes: ReadonlySet<string> = new Set(['home-taken', 'fenced'])

export interface OwnershipDependencies
  extends Omit<OpenOwnerOptions, 'openHome' | 'openQueries' | 'failed' | 'hasOtherNodes' | 'checkOwnership'> {
  readonly name: string
  readonly home: SharedHome
  readonly queries: Queries
  readonly freshness: CacheFreshness
  /** Where this node listens for the others. */
  readonly host: string
  readonly port: number
  /** Of Headrace. */
  readonly version: string
  readonly links: Pick<LinkServerOptions, 'watch' | 'past'>
}

export class OwnershipController {
  role: 'standby' | 'changing' | 'owner' | 'ended' = 'changing'
  owner: Owner | null = null
  /** Where clients and operators reach this node. */
  urls: Pick<NodeInfo, 'url' | 'operationsUrl' | 'ownServer'> = { url: null }
  readonly #dependencies: OwnershipDependencies
  readonly #pending: PendingQueue
  readonly #standby: StandbyLink
  readonly #peerChallenge = new PeerChallenge()
  #heartbeats: HeartbeatLoop | null = null
  #peers: LinkServer | null = null
  readonly #ownershipChecks = new Coalescer(() =>
    repeatUntilFresh(async (sentAt) => this.#onClusterState(await this.#sendHeartbeat(), sentAt)),
  )
  #ownsSince = 0
  /** The last change that was begun. Never rejects. */
  #transition: Promise<void> = Promise.resolve()
  /** Keeps the owners that were lost, until they apply nothing any more. */
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  /** Ends when this node has had its time to stop. */
  readonly #stopGracePeriod = new Lifetime()
  readonly #eligibility: Eligibility
  readonly #readiness: NodeReadiness
  /** Of the owner that has left home; its sign is null while home is not left. */
  readonly #vacancyAge = new HeartbeatAge<string | null>()

  constructor(dependencies: OwnershipDependencies, pending: PendingQueue) {
    this.#dependencies = dependencies
    this.#pending = pending
    this.#standby = new StandbyLink(dependencies.name, pending, () => this.heartbeats)
    this.#eligibility = new Eligibility(() => checkPrerequisites(dependencies.home, dependencies.definition, this.#lifetime))
    this.#readiness = new NodeReadiness({
      self: dependencies.name,
      heartbeatError: () => this.heartbeats.lastError,
      ownerProblem: () => this.owner?.problem ?? null,
      checkPrerequisites: () => checkPrerequisites(dependencies.home, dependencies.definition, this.#lifetime),
    })
  }

  /** Joins, and opens home when nobody owns it. Throws what home refuses with. */
  async start(): Promise<void> {
    const { definition, dataDir, home, host, port, links } = this.#dependencies
    const describe = async (): Promise<AppDescription> => describeOwnedApp(definition, dataDir, { waiting: 0, redone: 0 })
    const peers = await listenForPeers(
      { ...forward(() => this.owner ?? throwOwnerChanged()), describe, identity: null },
      { host, port },
      // Others may come before this node has joined. Nobody gets in without a key.
      {
        ...links,
        isOpen: () => this.role === 'owner' && !this.#lifetime.isClosed,
        keyFor: (identity) => this.#peerChallenge.keyFor(identity),
      },
    )
    this.#peers = peers
    const nodeInfo = (): NodeInfo => this.#nodeInfo(peers.port)
    await home.join(nodeInfo())
    this.#heartbeats = await HeartbeatLoop.create({
      home,
      peerChallenge: this.#peerChallenge,
      nodeInfo,
      onClusterState: (clusterState, sentAt) => this.#onClusterState(clusterState, sentAt),
      isUrgent: () =>
        this.role === 'standby' &&
        (this.#standby.client?.state !== 'owned' || (this.heartbeats.lastError === null && isOwnerLate(this.heartbeats))),
    })
    const { queue } = definition
    // A queue may be silent for long: this node gives no signs meanwhile, so that others take home.
    if (queue !== null && this.#shouldTakeOver(true))
      await withAbort(probeQueue(queue, commandTopic(definition.name)), this.#dependencies.stopping, throwStoppedEarly)
    // Home may take long to open, and who gives no sign for long is followed by another one.
    this.#heartbeats.start()
    this.#readiness.start(this.#lifetime)
    if (this.#shouldTakeOver(true)) await this.#takeOver(true)
    else this.#standBy()
  }

  get link(): Owner | LinkClient | null {
    if (this.role === 'owner') return this.owner
    return this.role === 'standby' ? this.#standby.client : null
  }

  /** Resolves when no change is under way: one may follow another at once. */
  async waitForTransition(): Promise<void> {
    for (let transition: Promise<void> | null = null; transition !== this.#transition; await transition) transition = this.#transition
  }

  get heartbeats(): HeartbeatLoop {
    if (this.#heartbeats === null) throw new HeadraceError('not-ready')
    return this.#heartbeats
  }

  #nodeInfo(port: number): NodeInfo {
    const { host, version, definition, freshness } = this.#dependencies
    const fit = this.role !== 'standby' || this.#eligibility.isEligible
    const { client } = this.#standby
    const sends = this.#pending.size > 0 || (client !== null && (this.role === 'changing' || client.hasUnreadCalls))
    const names = { commands: [...definition.commands.keys()], queries: [...definition.queries.keys()] }
    const problem = this.#readiness.localProblem
    return {
      host,
      port,
      ...this.urls,
      ...this.#peerChallenge.nodeInfoFields,
      version,
      ...names,
      seen: freshness.knownBatch,
      fit,
      sends,
      trouble: problem,
    }
  }

  #onClusterState(clusterState: ClusterState, sentAt: Moment): void {
    const { name, home, freshness } = this.#dependencies
    const { ownership, nodes, batch, server, lost } = clusterState
    this.#standby.checkReachability()
    this.#readiness.observe(clusterState)
    if (this.role === 'standby') {
      this.#standby.follow(ownership?.owner)
      const { isEligible, hasCooledDown } = this.#eligibility
      const mayOwn = isEligible || (hasCooledDown && this.successor === null)
      if (this.#shouldTakeOver(false) && mayOwn) this.#startTransition(() => this.#takeOver(false))
      else if (!isEligible || this.#shouldRequestOwnership) detach(this.#prepareForOwnership())
      return
    }
    // Home may have been asked before this node owned it, and have answered late.
    if (this.role !== 'owner' || sentAt.at < this.#ownsSince) return
    if (lost !== undefined || ownership?.node !== name) {
      this.owner?.loseOwnership(lost ?? new HeadraceError('fenced', `The node '${ownership?.node}' owns home now.`))
      return
    }
    freshness.confirmOwnership(sentAt, { server, term: ownership.term, batch })
    for (const node of nodes)
      if (this.heartbeats.failureDetector.silentMs(node.name) > nodeExpiryMs) detach(home.removeNode(node).catch(ignoreError))
    const isDraining = nodes.some((node) => node.name === name && node.draining)
    // This node may have asked for home, and its request arrived when it had home already.
    const namedSuccessor = ownership.successor === name ? null : ownership.successor
    const next = namedSuccessor ?? (isDraining ? this.successor : null)
    if (next !== null) this.#startTransition(() => this.#handOver(next))
  }

  /** Whether this node should own home, and nobody knows yet. */
  get #shouldRequestOwnership(): boolean {
    const { name } = this.#dependencies
    const { clusterState } = this.heartbeats
    return clusterState.ownership?.successor !== name && hasNewerCommands({ self: name, clusterState })
  }

  /** Finds out whether this node can serve home, and then asks for it if it should have it. */
  async #prepareForOwnership(): Promise<void> {
    const { name, home } = this.#dependencies
    const { isEligible } = this.#eligibility
    try {
      if ((await this.#eligibility.check()) && this.role === 'standby' && !this.#lifetime.isClosed && this.#shouldRequestOwnership)
        await home.proposeSuccessor(name)
    } catch (error) {
      if (isEligible && this.role === 'standby' && !this.#lifetime.isClosed) this.#warn(error)
    }
  }

  #warn(error: unknown): void {
    const message = `This node cannot become the owner of home: ${errorMessage(error)}`
    publish('headrace:notice', () => ({ app: this.#dependencies.definition.name, level: 'warn', message }))
  }

  /** Ends the owner of this node if another one has taken home, and this one has not heard of it yet. */
  async #checkForNewOwner(): Promise<void> {
    if (!this.#dependencies.freshness.isOwnershipCertain) await this.#ownershipChecks.run()
  }

  /** A sign of life between those that come by themselves. */
  async #sendHeartbeat(): Promise<ClusterState> {
    if (this.#peers === null) throw new HeadraceError('not-ready')
    return this.#dependencies.home.heartbeat(this.#nodeInfo(this.#peers.port))
  }

  /** Who would own home next. */
  get successor(): string | null {
    const { clusterState, failureDetector } = this.heartbeats
    return successorOf({ self: this.#dependencies.name, clusterState, failureDetector })
  }

  #shouldTakeOver(isStarting: boolean): boolean {
    const { clusterState, failureDetector } = this.heartbeats
    const { ownership } = clusterState
    const leftMs = this.#vacancyAge.observe(ownership?.closed === true ? ownership.owner : null, performance.now())
    return shouldTakeOver({
      self: this.#dependencies.name,
      clusterState,
      failureDetector,
      isStarting,
      vacantMs: ownership?.closed === true ? leftMs : 0,
    })
  }

  /** One change at a time, and none once this node ends. */
  #startTransition(transition: () => Promise<void>): void {
    if (this.#lifetime.isClosed) return
    this.role = 'changing'
    this.#transition = transition().catch((error: unknown) => {
      this.#warn(error)
      this.#readiness.recordOwnerFailure(error)
      this.#eligibility.recordFailure()
      this.#standBy()
    })
  }

  async #takeOver(isStarting: boolean): Promise<void> {
    const { home, queries, freshness, links: _, ...dependencies } = this.#dependencies
    const { clusterState } = this.heartbeats
    // Only the node whose process ended knows how.
    const previousOwner =
      clusterState.ownership?.node === dependencies.name && !clusterState.ownership.closed ? dependencies.previousOwner : null
    const openHome: OpenHome = (options) =>
      home.open(isStarting ? options : { ...options, databaseWaitMs: openMsMax, stopping: this.#stopGracePeriod.signal }, clusterState)
    // From now on this node alone writes; its cache has to know of those who wrote before.
    const openQueries = async (): Promise<Queries> => {
      await freshness.refresh(queries)
      return queries
    }
    let owner: Owner | null = null
    let lost: HeadraceError | null = null
    const onOwnerFailed = (error: HeadraceError): void => {
      lost = error
      if (!overtakenCodes.has(error.code)) this.#readiness.recordOwnerFailure(error)
      if (owner !== null && this.owner === owner) this.#onOwnershipLost(owner)
    }
    // Others take home at once from a node that says that it cannot serve it.
    if (clusterState.nodes.some(({ name, about }) => name === dependencies.name && !about.fit)) await this.#sendHeartbeat()
    try {
      const hasOtherNodes = clusterState.nodes.some(({ name }) => name !== dependencies.name)
      owner = await openOwner({
        ...dependencies,
        previousOwner,
        hasOtherNodes,
        openHome,
        openQueries,
        failed: onOwnerFailed,
        checkOwnership: () => this.#checkForNewOwner(),
      })
      if (lost !== null) throw lost
    } catch (error) {
      if (owner !== null) this.#stopInBackground(owner)
      if (!HeadraceError.is(error) || (!overtakenCodes.has(error.code) && error !== lost)) throw error
      // It was this node's turn, and it took too long.
      if (clusterState.ownership?.closed === true && clusterState.ownership.successor === dependencies.name)
        this.#eligibility.recordFailure()
      this.#standBy()
      return
    }
    this.#eligibility.recordSuccess()
    this.#ownsSince = performance.now()
    this.owner = owner
    this.role = 'owner'
    this.#standby.close(new HeadraceError('owner-changed'))
    this.#pending.resend()
  }

  /** Leaves home to another node. What was not applied is sent there. */
  async #handOver(successor: string): Promise<void> {
    this.#dependencies.freshness.markNotOwner()
    this.#peers?.pause()
    const { owner } = this
    await owner?.stop(successor)
    // It was lost meanwhile, and there may be another one by now.
    if (this.owner !== owner) return
    this.#dependencies.freshness.markHandedOver()
    this.#peers?.drop()
    this.owner = null
    this.#standBy()
  }

  /** Another node has become the owner, or nobody knows how home is now. The callers of the owner hear of it next, and are held. */
  #onOwnershipLost(owner: Owner): void {
    // A node that ends takes home no more, and sends nothing elsewhere.
    this.role = this.#lifetime.isClosed ? 'ended' : 'changing'
    this.#dependencies.freshness.markNotOwner()
    this.#peers?.drop()
    this.owner = null
    this.#transition = new Promise(setImmediate).then(() => this.#standBy())
    this.#stopInBackground(owner)
  }

  #stopInBackground(owner: Owner): void {
    detach(this.#lifetime.track(owner.stop().catch(ignoreError)))
  }

  #standBy(): void {
    if (this.role === 'ended') return
    this.role = 'standby'
    this.#standby.open()
    this.#pending.resend()
  }

  /** Why a write would not go through; null when it would, perhaps after a change of the owner. */
  get unreadyReason(): string | null {
    return this.#readiness.reason ?? this.#standby.unreachableReason
  }

  /** Sends what was answered to other nodes. */
  flush(): void {
    this.#peers?.flush()
  }

  /** Hands home over when there is another node, so that it can answer what is in flight here. */
  async resign(): Promise<void> {
    this.#stopGracePeriod.after(this.#dependencies.definition.options.stopTimeoutMs, 'idle', () => this.#stopGracePeriod.end())
    await this.waitForTransition()
    const next = this.role === 'owner' ? this.successor : null
    if (next !== null) this.#startTransition(() => this.#handOver(next))
    await this.waitForTransition()
  }

  end(): Promise<void> {
    return this.#lifetime.close(() => this.#end())
  }

  async #end(): Promise<void> {
    // It may have begun to take home since it resigned.
    await this.waitForTransition()
    this.#stopGracePeriod.end()
    this.#peers?.pause()
    await this.owner?.stop()
    this.role = 'ended'
    this.#heartbeats?.stop()
    this.#standby.close()
    await this.#peers?.close()
    await withTimeout(this.#lifetime.settled(), this.#dependencies.definition.options.stopTimeoutMs)
    await withTimeout(closeEngines(this.#dependencies.definition), closeMsMax).catch(ignoreError)
    await this.#dependencies.home.close()
  }
}

const ignoreError = (): void => {}

function throwOwnerChanged(): never {
  throw new HeadraceError('owner-changed')
}

function throwStoppedEarly(): never {
  throw new HeadraceError('engine-unavailable', 'The app was asked to stop before its queue had responded.')
}
