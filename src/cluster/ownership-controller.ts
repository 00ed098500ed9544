/**
 * Tracks whether this node or another node owns home, and performs takeovers and handovers.
 *
 *   standby ──home is free──> changing ──opened──> owner
 *      ▲                                             │
 *      └──────── changing <──handed over, or replaced┘
 *
 * Commands are sent to `link`, which is either the owner in this process or the connection to the node that owns home
 * (see `standby-link.ts`). `link` is null while the owner is changing.
 */
import { publicQueryNamesOf } from '../app/query-access.ts'
import { isInternal, publicNamesOf } from '../app/command.ts'
import type { OpenHome } from '../home/contract.ts'
import type { ClusterState, NodeInfo, SharedHome } from '../home/cluster-contract.ts'
import { type PartitionStatus, sealedOwner } from '../home/partition-contract.ts'
import type { LinkClient } from '../link/client.ts'
import type { AppDescription, NodeAddress } from '../link/contract.ts'
import { forward } from '../link/forward.ts'
import type { LinkServer, LinkServerOptions } from '../link/server.ts'
import type { StopDeadline } from '../link/stop-deadline.ts'
import { type OpenOwnerOptions, openOwner } from '../owner/open.ts'
import { commandTopic } from '../components/log/contract.ts'
import { closeEngines } from '../owner/command-queue/open.ts'
import type { Owner } from '../owner/owner.ts'
import type { QueryService } from '../owner/queries/query-service.ts'
import { detach } from '../std/async/detach.ts'
import { notify } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { withAbort, withTimeout } from '../std/async/timeout.ts'
import { HeartbeatLoop } from './heartbeat-loop.ts'
import { repeatUntilFresh, type Moment } from './home-response-age.ts'
import { OwnerEligibility, probeQueue, checkPrerequisites } from './owner-eligibility.ts'
import type { CacheFreshness } from './cache-freshness.ts'
import { DatabaseReachability } from './database-reachability.ts'
import { defaultLinkHost } from './link-host.ts'
import { type Address, edgeIdentity, listenForEdges, listenForPeers, type PeerAccess, peerServer } from './peers.ts'
import type { NodeUrls } from './node-status.ts'
import { logHandover, logTakeover } from './ownership-log.ts'
import { PeerChallenge } from './peer-challenge.ts'
import { NodeReadiness } from './node-readiness.ts'
import { type PendingQueue, StandbyLink } from './standby-link.ts'
import { canSucceed, hasNewerCommands, isOwnerLate, shouldTakeOver, successorOf } from './election.ts'
import { describeApp } from '../operate/app-description.ts'

/** A node without a heartbeat for this long is removed from home's list of nodes. */
const nodeExpiryMs = 60_000
/** A takeover waits only briefly for an unavailable database, because another node may be able to reach it. */
const openMsMax = 1_000
/** An idle queue engine may be unresponsive when it is closed. */
const closeMsMax = 500

/** These codes mean that another node took over before this node had finished its own takeover. */
const overtakenCodes: ReadonlySet<string> = new Set(['home-taken', 'fenced', 'epoch-outdated'])

export interface OwnershipDependencies
  extends Omit<OpenOwnerOptions, 'openHome' | 'openQueries' | 'failed' | 'hasOtherNodes' | 'checkOwnership'> {
  readonly name: string
  readonly home: SharedHome
  readonly wrapOpenHome?: ((open: OpenHome) => OpenHome) | undefined
  readonly queries: QueryService
  readonly freshness: CacheFreshness
  readonly host: string
  readonly port: number
  /** The version of Headrace. */
  readonly version: string
  readonly links: Pick<LinkServerOptions, 'watch' | 'past'>
  /** Present if home belongs to a partition. The edges of all nodes then connect to the owner themselves. */
  readonly edges?: EdgeAccess | undefined
  /** Called if the app has gained or lost its partitions while this node runs. The node must then start again. */
  readonly onLayoutChange?: (() => void) | undefined
}

export interface EdgeAccess {
  readonly path: string
  /** The pre-shared key for the edges of other nodes, in base64url. */
  readonly key: string
  /** True if edges may have sent commands to an earlier owner of the partition. */
  readonly mayResend: boolean
}

export class OwnershipController {
  role: 'standby' | 'changing' | 'owner' | 'ended' = 'changing'
  owner: Owner | null = null
  urls: NodeUrls = { url: null }
  readonly #dependencies: OwnershipDependencies
  readonly #pending: PendingQueue
  readonly #standby: StandbyLink
  readonly #peerChallenge = new PeerChallenge()
  #heartbeats: HeartbeatLoop | null = null
  #peers: LinkServer | null = null
  #linkAddress: Address = { host: '', port: 0 }
  #furtherListener: Promise<unknown> | null = null
  /** Other nodes may connect before this node has joined the cluster. A connection without a valid key is always rejected. */
  readonly #peerAccess: PeerAccess = {
    isOpen: () => this.role === 'owner' && !this.#lifetime.isClosed,
    keyFor: (identity) => {
      const { edges } = this.#dependencies
      return edges && identity === edgeIdentity ? Buffer.from(edges.key, 'base64url') : this.#peerChallenge.keyFor(identity)
    },
  }
  readonly #ownershipChecks = new Coalescer(() =>
    repeatUntilFresh(async (sentAt) => this.#onClusterState(await this.#sendHeartbeat(), sentAt)),
  )
  #ownsSince = 0
  /** True if placement has chosen this node for the partition. */
  #isWanted = false
  #isLeaving = false
  /** The latest role transition. Never rejects. */
  #transition: Promise<void> = Promise.resolve()
  /** This lifetime also tracks the work of `Owner` instances that have lost ownership, until they have stopped applying commands. */
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  /** Closes when a stopping node has no more time to finish a takeover. */
  readonly #stopGracePeriod = new Lifetime()
  readonly #eligibility: OwnerEligibility
  readonly #reachability: DatabaseReachability
  readonly #readiness: NodeReadiness
  /** How long ago the last owner released home. The value is that owner's id, or null if home has not been released. */
  readonly #vacancyAge = new HeartbeatAge<string | null>()

  constructor(dependencies: OwnershipDependencies, pending: PendingQueue) {
    this.#dependencies = dependencies
    this.#pending = pending
    this.#standby = new StandbyLink(dependencies.name, pending, () => this.heartbeats)
    this.#eligibility = new OwnerEligibility(() => checkPrerequisites(dependencies.home, dependencies.definition, this.#lifetime))
    this.#reachability = new DatabaseReachability(dependencies.home)
    this.#readiness = new NodeReadiness({
      self: dependencies.name,
      heartbeatError: () => this.heartbeats.lastError,
      ownerProblem: () => this.owner?.problem ?? null,
      checkPrerequisites: () => checkPrerequisites(dependencies.home, dependencies.definition, this.#lifetime),
    })
  }

  /** Joins the cluster, and takes over if home has no owner. Throws home's error if joining or opening home fails. */
  async start(): Promise<void> {
    const { definition, dataDir, home, host, port, links, edges } = this.#dependencies
    const describe = async (): Promise<AppDescription> => describeApp(definition, dataDir)
    const peers = await listenForPeers(
      { ...forward(() => this.owner ?? throwOwnerChanged()), describe, identity: null },
      { host, port },
      { ...links, ...this.#peerAccess },
    )
    this.#peers = peers
    this.#linkAddress = { host, port: peers.port }
    if (edges !== undefined) await listenForEdges(peers, edges.path, this.#peerAccess.isOpen)
    const nodeInfo = (): NodeInfo => this.#nodeInfo()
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
    // Probe the queue before starting the heartbeats. If the queue does not respond for a long time, this node sends no
    // heartbeats, so another node can take over.
    if (queue !== null && this.#shouldTakeOver(true))
      await withAbort(probeQueue(queue, commandTopic(definition.name)), this.#dependencies.stopping, throwStoppedEarly)
    // Start the heartbeats first. Opening home can be slow, and an owner without heartbeats is replaced.
    this.#heartbeats.start()
    this.#readiness.start(this.#lifetime)
    if (this.#shouldTakeOver(true)) await this.#takeOver(true)
    else this.#standBy()
    // A partition learns from its agent when to leave (`partitionStatus`).
    if (edges === undefined) this.#dependencies.stopDeadline?.onBegin(() => this.#leave())
  }

  /** Starts no more calls of `perform`, and lets the next heartbeat begin the handover. The node still accepts requests. */
  #leave(): void {
    this.#isLeaving = true
    this.owner?.performs.windDown()
    this.heartbeats.trigger()
  }

  get link(): Owner | LinkClient | null {
    if (this.role === 'owner') return this.owner
    return this.role === 'standby' ? this.#standby.client : null
  }

  /** One transition may immediately follow another. */
  async waitForTransition(): Promise<void> {
    for (let transition: Promise<void> | null = null; transition !== this.#transition; await transition) transition = this.#transition
  }

  get heartbeats(): HeartbeatLoop {
    if (this.#heartbeats === null) throw new HeadraceError('not-ready')
    return this.#heartbeats
  }

  /** Also listens for other nodes on the network, if `link-host.ts` chooses so for this HTTP address. Resolves with the advertised host. */
  async followHttpAddress(address: NodeAddress): Promise<string> {
    const { definition, host: first, port } = this.#dependencies
    const host = definition.options.linkHost ?? defaultLinkHost(first, address)
    if (host !== first && this.#peers !== null)
      this.#furtherListener ??= this.#peers.acceptAt({ at: { host, port }, createServer: peerServer(this.#peerAccess) }).then(
        (opened) => (this.#linkAddress = { host, port: opened }),
        // The first address stays valid. A node that cannot reach it reports the remedy.
        ignoreError,
      )
    await this.#furtherListener
    return this.#linkAddress.host
  }

  #nodeInfo(): NodeInfo {
    const { home, version, definition, freshness, onLayoutChange } = this.#dependencies
    const fit = this.role !== 'standby' || (this.#eligibility.isEligible && !this.#isLeaving)
    const { client } = this.#standby
    const sends = this.#pending.size > 0 || (client !== null && (this.role === 'changing' || client.hasUnreadCalls))
    const commands = publicNamesOf(definition.commands)
    const internal = [...definition.commands.values()].filter(isInternal).map(({ name }) => name)
    const names = { commands, queries: publicQueryNamesOf(definition.queries), ...(internal.length > 0 && { internal }) }
    const problem = this.#readiness.localProblem
    const unavailable = this.owner?.unavailableDatabases ?? []
    const isRouted = [...definition.commands.values()].every(({ options }) => options.partitionBy !== undefined)
    return {
      ...this.#linkAddress,
      ...this.urls,
      ...this.#peerChallenge.nodeInfoFields,
      version,
      ...names,
      ...(home.servers.length > 0 && { servers: home.servers }),
      ...(unavailable.length > 0 && { unavailable }),
      ...(isRouted && onLayoutChange !== undefined && { followsPartitions: true }),
      seen: freshness.knownBatch,
      fit,
      sends,
      trouble: problem,
    }
  }

  #onClusterState(clusterState: ClusterState, sentAt: Moment): void {
    const { name, home, freshness, edges } = this.#dependencies
    const { ownership, nodes, batch, server, lost, isHeld = false } = clusterState
    this.#standby.checkReachability()
    this.#readiness.observe(clusterState)
    if (ownership?.node === sealedOwner) {
      this.owner?.loseOwnership(new HeadraceError('fenced', 'The number of partitions has changed.'))
      return this.#dependencies.onLayoutChange?.()
    }
    if (this.role === 'standby') {
      this.#standby.follow(ownership?.owner)
      const { isEligible, hasCooledDown } = this.#eligibility
      const isWilling = !this.#isLeaving || ownership?.successor === name || this.successor === null
      const mayOwn = isEligible || (hasCooledDown && this.successor === null)
      if (this.#shouldTakeOver(false) && mayOwn && isWilling) this.#startTransition(() => this.#takeOver(false))
      else if (this.#isLeaving) return
      else if (!isEligible || this.#shouldRequestOwnership) detach(this.#prepareForOwnership())
      else if (home.servers.length > 0) detach(this.#requestIfBetterConnected(clusterState).catch(ignoreError))
      return
    }
    // Ignore a late response to a heartbeat that was sent before this node became the owner.
    if (this.role !== 'owner' || sentAt.at < this.#ownsSince) return
    if (lost !== undefined || ownership?.node !== name) {
      this.owner?.loseOwnership(lost ?? new HeadraceError('fenced', `The node '${ownership?.node}' has taken over.`))
      return
    }
    this.owner?.hold(isHeld)
    this.#reachability.observeOwnTerm(clusterState, this.owner?.writtenDatabases ?? [])
    // A held home may be sealed at any moment, and the owners of its successors do not wait for this node.
    if (!isHeld) freshness.confirmOwnership(sentAt, { server, term: ownership.term, batch })
    for (const node of nodes)
      if (this.heartbeats.failureDetector.silentMs(node.name) > nodeExpiryMs) detach(home.removeNode(node).catch(ignoreError))
    // The owner of a partition waits until placement has chosen its successor.
    const wantsSuccessor = (this.#isLeaving && edges === undefined) || nodes.some((node) => node.name === name && node.draining)
    // Home names this node as its own successor if its request for ownership arrived after it had become the owner.
    const namedSuccessor = ownership.successor === name ? null : ownership.successor
    // No call of `perform` is held back or cut for a successor that has left. Without calls, the handover clears its name.
    const ignoresNamedSuccessor =
      this.owner?.performs.isRunning &&
      !nodes.some((node) => node.name === namedSuccessor && canSucceed(node, this.heartbeats.failureDetector))
    const next = (ignoresNamedSuccessor ? null : namedSuccessor) ?? (wantsSuccessor ? this.successor : null)
    if (next === null && !this.#isLeaving) return this.owner?.performs.resume()
    // The next owner would repeat the running calls of `perform`. Until they have ended, this node goes on applying commands.
    if (this.owner?.performs.windDown() !== false && next !== null) this.#startTransition(() => this.#handOver(next))
  }

  /**
   * False if home already records this node as the successor. Placement chooses the owner of a partition. Otherwise a
   * node should become the owner if its newer app defines commands that the owner lacks.
   */
  get #shouldRequestOwnership(): boolean {
    const { name, edges } = this.#dependencies
    const { clusterState } = this.heartbeats
    if (clusterState.ownership?.successor === name) return false
    return edges === undefined ? hasNewerCommands({ self: name, clusterState }) : this.#isWanted
  }

  /** `shouldOwn` is true if placement has chosen this node for the partition. */
  partitionStatus(shouldOwn: boolean, isLeaving = false): PartitionStatus {
    this.#isLeaving ||= isLeaving
    if (shouldOwn && !this.#isWanted) this.heartbeats.trigger()
    this.#isWanted = shouldOwn
    const { clusterState, lastError } = this.heartbeats
    const { backlog = 0, perSecond = 0 } = this.owner?.partitionStatus ?? {}
    return {
      isOwner: this.role === 'owner',
      isHealthy: lastError === null && this.#eligibility.isEligible,
      epoch: clusterState.ownership?.epoch ?? 0,
      address: this.#linkAddress,
      problem: this.#readiness.reason,
      backlog,
      perSecond,
    }
  }

  /** Requests ownership if this node is eligible, and should be the owner. */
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

  async #requestIfBetterConnected(clusterState: ClusterState): Promise<void> {
    const { name, home } = this.#dependencies
    if (!(await this.#reachability.shouldRequest(clusterState)) || this.role !== 'standby' || this.#lifetime.isClosed) return
    const { ownership, nodes } = this.heartbeats.clusterState
    const isSameOwner = ownership?.owner === clusterState.ownership?.owner && ownership?.successor === null
    if (isSameOwner && nodes.some((node) => node.name === name && !node.draining)) await home.proposeSuccessor(name)
  }

  #warn(error: unknown): void {
    const message = `This node cannot become the owner of home: ${errorMessage(error)}`
    notify(this.#dependencies.definition.name, 'warn', message)
  }

  /** Stops this node's owner if another node has taken over without this node having noticed yet. */
  async #checkForNewOwner(): Promise<void> {
    if (!this.#dependencies.freshness.isOwnershipCertain) await this.#ownershipChecks.run()
  }

  async #sendHeartbeat(): Promise<ClusterState> {
    if (this.#peers === null) throw new HeadraceError('not-ready')
    return this.#dependencies.home.heartbeat(this.#nodeInfo())
  }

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
      isWanted: this.#isWanted,
      vacantMs: ownership?.closed === true ? leftMs : 0,
    })
  }

  /** Only one transition runs at a time, and none starts while this node is shutting down. */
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
    const { home, queries, freshness, wrapOpenHome, links: _, ...dependencies } = this.#dependencies
    const { clusterState } = this.heartbeats
    // Only the node whose owner process exited knows how that process exited.
    const previousOwner =
      clusterState.ownership?.node === dependencies.name && !clusterState.ownership.closed ? dependencies.previousOwner : null
    const openHome: OpenHome = (options) =>
      home.open(isStarting ? options : { ...options, databaseWaitMs: openMsMax, stopping: this.#stopGracePeriod.signal }, clusterState)
    // From now on, only this node writes. Its cache must first apply the invalidations of the previous owners.
    const openQueries = async (): Promise<QueryService> => {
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
    // Other nodes immediately take over from an ineligible owner, so first correct this node's row with a heartbeat.
    if (clusterState.nodes.some(({ name, about }) => name === dependencies.name && !about.fit)) await this.#sendHeartbeat()
    try {
      const hasOtherNodes = dependencies.edges?.mayResend === true || clusterState.nodes.some(({ name }) => name !== dependencies.name)
      owner = await openOwner({
        ...dependencies,
        previousOwner,
        hasOtherNodes,
        openHome: wrapOpenHome?.(openHome) ?? openHome,
        openQueries,
        failed: onOwnerFailed,
        checkOwnership: () => this.#checkForNewOwner(),
      })
      if (lost !== null) throw lost
    } catch (error) {
      if (owner !== null) this.#stopInBackground(owner)
      if (!HeadraceError.is(error) || (!overtakenCodes.has(error.code) && error !== lost)) throw error
      // The previous owner named this node as its successor, but this node was too slow to take over.
      if (clusterState.ownership?.closed === true && clusterState.ownership.successor === dependencies.name)
        this.#eligibility.recordFailure()
      this.#standBy()
      return
    }
    logTakeover(dependencies.definition, dependencies.name, clusterState.ownership)
    this.#eligibility.recordSuccess()
    this.#ownsSince = performance.now()
    this.owner = owner
    this.role = 'owner'
    this.#standby.close(new HeadraceError('owner-changed'))
    // The status of a partition includes the new epoch, which the next heartbeat reads.
    if (dependencies.edges !== undefined) this.heartbeats.trigger()
    this.#pending.resend()
  }

  /** Commands that have not been applied are then sent to the successor. */
  async #handOver(successor: string): Promise<void> {
    this.#dependencies.freshness.markNotOwner()
    this.#peers?.pause()
    const { owner } = this
    await owner?.stop(successor)
    // Ownership was lost during the handover, and this node may already have a new `Owner` instance.
    if (this.owner !== owner) return
    logHandover(this.#dependencies.definition, this.#dependencies.name, successor)
    this.#dependencies.freshness.markHandedOver()
    this.#peers?.drop()
    this.owner = null
    this.#standBy()
  }

  /**
   * Called when another node has become the owner, or when the state of home is unknown. The former owner then refuses
   * its waiting commands, and this node keeps them pending for the next owner.
   */
  #onOwnershipLost(owner: Owner): void {
    // A node that is shutting down does not take over again, and does not forward commands to another node.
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
    // The agent repeats its choice with each request for the status. If the agent hangs, its last choice must not take the partition back.
    this.#isWanted = false
    this.#standby.open()
    this.#pending.resend()
  }

  /** Null if a write would succeed, possibly after a change of owner. */
  get unreadyReason(): string | null {
    return this.#readiness.reason ?? this.#standby.unreachableReason
  }

  flush(): void {
    this.#peers?.flush()
  }

  /** Hands over ownership if another node is available, so that the new owner can respond to this node's in-flight commands. */
  async resign(deadline: StopDeadline): Promise<void> {
    this.#stopGracePeriod.after(deadline.msUntil('work'), 'idle', () => this.#stopGracePeriod.end())
    this.#isLeaving = true
    await this.waitForTransition()
    while (this.role === 'owner' && this.owner?.performs.windDown() === false) {
      await this.owner.performs.finish()
      await this.waitForTransition()
    }
    const next = this.role === 'owner' ? this.successor : null
    if (next !== null) this.#startTransition(() => this.#handOver(next))
    await this.waitForTransition()
  }

  end(deadline: StopDeadline): Promise<void> {
    return this.#lifetime.close(() => this.#end(deadline))
  }

  async #end(deadline: StopDeadline): Promise<void> {
    // This node may have started to take over home since `resign` asked it to give up ownership.
    await this.waitForTransition()
    this.#stopGracePeriod.end()
    this.#peers?.pause()
    await this.owner?.stop()
    this.role = 'ended'
    this.#heartbeats?.stop()
    this.#standby.close()
    await this.#peers?.close()
    await withTimeout(this.#lifetime.settled(), deadline.msUntil('home'))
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
