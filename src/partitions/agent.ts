/**
 * The agent is the part of a node that knows all partitions. It keeps the node in the cluster, runs the node's share of
 * the partitions (`node-partitions.ts`), and gives the edges their routes. It is also the link for everything that
 * does not belong to one partition: queries on shared tables, outcomes, and the requests of operators.
 *
 * Commands pass through the agent only if the app runs in the caller's process.
 */
import { randomUUID } from 'node:crypto'
import { publicQueryNamesOf } from '../app/query-access.ts'
import { publicNamesOf } from '../app/command.ts'
import { identityRule, type IdentityRule, type Sender } from '../app/identify-caller.ts'
import { routingRulesOf, shardsOf, sharesTables } from '../app/partitioning.ts'
import { checkTables, type OpenAppOptions, type RunningApp } from '../cluster/open-app.ts'
import { homeServerOf } from '../home/file-locations.ts'
import type { ProcessState } from '../home/partition-contract.ts'
import type {
  AppDescription,
  Caller,
  CommandAddress,
  CommandMessage,
  Operations,
  OutcomeState,
  OwnerStatus,
  QueryMessage,
  Readiness,
  Settled,
  Taken,
  WatchMessage,
} from '../link/contract.ts'
import { partitionsLabel } from '../operate/doctor/cluster-diagnostics.ts'
import type { FollowUpPage, Routes } from '../link/partition-contract.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { Authenticator } from '../owner/authenticator.ts'
import { closeEngines } from '../owner/command-queue/open.ts'
import { checkSchedules } from '../owner/follow-ups/app-schedules.ts'
import { describeConnections } from '../operate/doctor/connection-limits.ts'
import { ProblemLog } from '../operate/doctor/problem-log.ts'
import { pause } from '../std/async/backoff.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { notify } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import type { Member, Membership, StartPartition } from './contract.ts'
import { fileMembership } from './file-membership.ts'
import { NodePartitions } from './node-partitions.ts'
import { agentOperations } from './operations/agent-operations.ts'
import { OutcomeLookup } from './outcome-lookup.ts'
import { locationOf } from './partition-definition.ts'
import { awaitsSuccessor } from './placement.ts'
import { PartitionProblems } from './problems.ts'
import { QueryRouting } from './query-routing.ts'
import { Router } from './router.ts'
import { describeApp } from '../operate/app-description.ts'

/** The longest time between two updates of the placement, and the longest wait of an edge for new routes. */
const updateMs = 200
const pollMs = 20
/** A start waits this long for all partitions to get an owner, and then goes on without the rest. */
const startMsMax = 120_000
/** An edge's report of unread calls counts for this long. The edge repeats the report while it holds. */
const unreadReportMs = 500
const shardCheckMsMax = 10_000
const closeMsMax = 500

export class Agent implements RunningApp {
  readonly identity: IdentityRule | null
  readonly operations: Operations
  readonly #options: OpenAppOptions
  readonly #membership: Membership
  readonly #partitions: NodePartitions
  readonly #router: Router
  readonly #outcomes: OutcomeLookup
  readonly #problems: PartitionProblems
  readonly #authenticator: Authenticator
  readonly #queryRouting: QueryRouting
  /** Ends after the node has stopped. Until then, the routes stay up to date. */
  readonly #running = new Lifetime()
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  readonly #routesChanged = new Wakeup()
  #routesText = ''
  #unreadReportedAt = Number.NEGATIVE_INFINITY
  #state: OwnerStatus['state'] = 'starting'
  #isJoined = false
  #failure: HeadraceError | null = null

  /** Resolves when every partition whose database responds has an owner. Throws if the layout does not fit, or a partition cannot start. */
  static async open(options: OpenAppOptions, startPartition: StartPartition): Promise<Agent> {
    if (options.previousOwner === null) await checkSchedules(options.definition)
    const isOnServer = homeServerOf(options.definition) !== undefined
    const server = isOnServer ? await import('./server-membership.ts') : null
    const agent = new Agent(options, startPartition, server === null ? fileMembership : (...args) => new server.ServerMembership(...args))
    try {
      await agent.#start()
      return agent
    } catch (error) {
      await agent.stop()
      throw error
    }
  }

  private constructor(
    options: OpenAppOptions,
    startPartition: StartPartition,
    createMembership: (...args: [...Parameters<typeof fileMembership>, Member]) => Membership,
  ) {
    const { definition, nodeIdentity, identify } = options
    const { nodeName: name = nodeIdentity.name, stopTimeoutMs } = definition.options
    const declared = { count: definition.partitions ?? 1, rules: routingRulesOf(definition) }
    const commands = publicNamesOf(definition.commands)
    const member: Member = {
      announcement: () => this.#partitions.announcement(),
      hasUnreadCalls: () => this.#hasUnreadCalls,
      isMoving: () => this.#partitions.isMoving,
      onChange: () => this.#update(),
    }
    const membership = createMembership(options, name, declared, member)
    const allPartitions = {
      ask: (message: QueryMessage) => this.ask(message),
      watchOnAgent: this.watch.bind(this),
      deliver: (page: FollowUpPage) => this.#deliver(page),
      findNamed: (name: string) => this.operations.findNamed(name),
    }
    this.#options = options
    this.#membership = membership
    this.identity = identityRule(definition)
    this.#authenticator = new Authenticator(identify, definition.options)
    this.#router = new Router({ generation: 0, count: 1, rules: {} }, commands)
    this.#outcomes = new OutcomeLookup(this.#router, () => this.#hasUnreadCalls || membership.mayHaveUndeliveredCommands)
    this.#partitions = new NodePartitions({
      app: definition.name,
      name,
      commands,
      queries: publicQueryNamesOf(definition.queries),
      stopTimeoutMs,
      membership,
      start: (launch) => {
        const isNodeStarting = this.#state === 'starting' && options.previousOwner === null
        const mayResend = !isNodeStarting || membership.others.length > 0
        const isUrgent = membership.others.some(({ mode }) => mode === 'leaving')
        return startPartition({ ...launch, isNodeStarting, mayResend, isUrgent }, { ...options, allPartitions })
      },
      onChange: member.onChange,
      onFailure: (error) => this.#failIfFatal(error),
    })
    this.#queryRouting = new QueryRouting(definition, this.#router, this.#partitions)
    this.#problems = new PartitionProblems(membership, this.#partitions, this.#router)
    this.operations = {
      ...agentOperations({
        options,
        membership,
        partitions: this.#partitions,
        router: this.#router,
        problems: this.#problems,
        queries: () => this.#queryRouting.queries,
        readiness: () => this.#readiness,
      }),
      routes: (version, hasUnreadCalls) => this.#nextRoutes(version, hasUnreadCalls),
      deliver: allPartitions.deliver,
    }
  }

  async #start(): Promise<void> {
    const { definition, previousOwner, stopping, stopDeadline } = this.#options
    const membership = this.#membership
    await membership.open()
    if (sharesTables(definition.databases)) await this.#openQueries()
    else if (previousOwner === null) await this.#checkShards()
    const { count } = membership.layout
    const message = `The app has ${count} partitions, but its file declares ${definition.partitions ?? 1}. Set partitions: ${count}.`
    if (count !== definition.partitions) notify(definition.name, 'warn', message)
    this.#isJoined = true
    this.#running.every(updateMs, 'busy', () => this.#update())
    this.#update()
    const isServed = (): boolean =>
      this.#router.links.every((link, index) => link.state === 'owned' || membership.problemOf(index) !== null)
    // The edges of a restarted agent are waiting for their routes, and must not wait for the slowest partition.
    if (previousOwner === null) await this.#waitUntil(() => this.#failure !== null || isServed(), startMsMax, stopping)
    if (this.#failure !== null) throw this.#failure
    this.#state = 'ready'
    stopDeadline?.onBegin(() => this.#leave(stopDeadline.delayMs))
    ProblemLog.watch(definition.name, this.#lifetime, () => this.#problems.detect())
  }

  /** A node that joins other nodes is ready before it runs a partition, so the check of the tables cannot be left to its partitions. */
  async #checkShards(): Promise<void> {
    const { definition, dataDir } = this.#options
    const check = async (index: number): Promise<void> => {
      if (this.#membership.problemOf(index) !== null) return
      const { databases } = locationOf({ dataDir, databases: definition.databases }, index)
      await withTimeout(checkTables({ dataDir, definition: { ...definition, databases } }), shardCheckMsMax).catch((error: unknown) => {
        // An unavailable shard must not keep the node from starting.
        if (HeadraceError.is(error) && error.code === 'table-invalid') throw error
      })
    }
    await Promise.all(shardsOf(definition.databases)?.map((_, index) => check(index)) ?? [])
  }

  async #openQueries(): Promise<void> {
    const { previousOwner, openLoader } = this.#options
    if (previousOwner === null) await checkTables(this.#options)
    this.#queryRouting.serveSharedTables(this.#membership, await openLoader())
  }

  async #waitUntil(isDone: () => boolean, ms: number, signal?: AbortSignal): Promise<void> {
    const until = performance.now() + ms
    while (!isDone() && performance.now() < until && signal?.aborted !== true) await pause(pollMs, signal)
  }

  #update(): void {
    if (!this.#isJoined || this.#running.isClosed) return
    const routes = this.#partitions.update()
    const text = JSON.stringify(routes)
    if (text !== this.#routesText) {
      this.#routesText = text
      this.#router.update({ ...routes, version: randomUUID() })
      this.#routesChanged.wake()
    }
    this.#problems.update()
  }

  /** No other node can take over a file, and a restart would hide that the file was removed or damaged. */
  #failIfFatal(error: HeadraceError): boolean {
    const { definition } = this.#options
    const isStarting = this.#state === 'starting'
    // A log that has never been reached fails the start, because its address is probably wrong.
    const isTransient = (error.retryable && error.details?.['isFirstStart'] !== true) || error.code === 'home-sealed'
    if (homeServerOf(definition) !== undefined && (!isStarting || isTransient)) return false
    this.#failure ??= error
    if (isStarting) return true
    this.#state = 'failed'
    const message = `The app has failed and accepts no more commands: ${error.message}`
    notify(definition.name, 'error', message, { code: error.code })
    return true
  }

  get #hasUnreadCalls(): boolean {
    return this.#router.hasUnreadCalls || performance.now() - this.#unreadReportedAt < unreadReportMs
  }

  async #nextRoutes(version: string, hasUnreadCalls: boolean): Promise<Routes | null> {
    if (hasUnreadCalls) this.#unreadReportedAt = performance.now()
    if (version === this.#router.routes.version) await this.#routesChanged.wait({ ms: updateMs })
    return version === this.#router.routes.version ? null : this.#router.routes
  }

  async #deliver(page: FollowUpPage): Promise<void> {
    const owner = page.generation === this.#router.routes.generation ? this.#router.links[page.to] : undefined
    if (owner === undefined) throw new HeadraceError('not-ready')
    await owner.operations.deliver(page)
  }

  async describe(): Promise<AppDescription> {
    const { definition, dataDir } = this.#options
    const { generation, count, rules } = this.#router.routes
    const connections = describeConnections(definition, count)
    return { ...describeApp(definition, dataDir), connections, layout: { generation, count, rules } }
  }

  async identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    return this.#authenticator.authenticate(headers, request)
  }

  take(message: CommandMessage, caller: Caller): Taken {
    if (!this.#lifetime.isClosed) return this.#router.take(message, caller)
    caller.refused(new HeadraceError(message.again ? 'outcome-unknown' : 'stopping'))
    return { keep: () => {} }
  }

  outcome(address: CommandAddress): Promise<OutcomeState> {
    return this.#outcomes.state(address)
  }

  awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    return this.#outcomes.wait(address, signal)
  }

  ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    return this.#queryRouting.ask(message, signal)
  }

  watch(message: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    return this.#queryRouting.watch(message, signal)
  }

  get #readiness(): Readiness {
    const [self] = this.#partitions.nodes
    if (this.#state === 'failed') return { state: 'failed', reason: this.#failure?.message ?? null }
    if (this.#state !== 'ready') return { state: this.#state, reason: `The node is ${this.#state}.` }
    const reason = self?.mode === 'draining' ? `The node '${self.name}' drains and should receive no new requests.` : this.#problems.ofNode
    return { state: 'ready', reason }
  }

  status(): Promise<OwnerStatus> {
    return this.operations.status()
  }

  /** Asks the other nodes to take this node's partitions. The node still accepts requests. */
  #leave(delayMs: number): void {
    this.#partitions.leavesAt = performance.now() + delayMs
    this.#membership.announce()
  }

  /** Waits for the commands in flight and for the handovers. Then stops the remaining partitions. */
  stop(): Promise<void> {
    return this.#lifetime.close(async () => {
      const { definition, stopDeadline } = this.#options
      const partitions = this.#partitions
      const deadline = StopDeadline.forPart(stopDeadline, definition.options.stopTimeoutMs)
      const wasReady = this.#state === 'ready'
      if (this.#state !== 'failed') this.#state = 'stopping'
      this.#leave(0)
      // An owner that is handing over reports itself as a standby.
      const held = wasReady ? partitions.local.filter(({ state }) => state === 'owner' || state === 'standby') : []
      const lacking = (...states: ProcessState[]): number[] =>
        held.map(({ index }) => index).filter((index) => awaitsSuccessor(index, partitions.nodes.slice(1), states))
      if (wasReady) await this.#waitUntil(() => this.#router.commandCount === 0, deadline.msUntil('requests'))
      await this.#waitUntil(() => lacking('owner').length === 0, deadline.msUntil('handovers'))
      const left = lacking('owner', 'standby').sort((a, b) => a - b)
      if (left.length > 0) {
        deadline.isGraceful = false
        const message = `${partitionsLabel(left)}: No other node was ready to take over within stopTimeoutMs, so commands wait for a new owner. Raise stopTimeoutMs, or drain the node before you stop it.`
        notify(definition.name, 'warn', message, { partitions: left })
      }
      await partitions.close(deadline.msUntil('partitions'))
      this.#running.end()
      this.#router.close()
      await this.#queryRouting.close()
      await withTimeout(closeEngines(definition), closeMsMax).catch(() => undefined)
      await this.#membership.close()
      if (this.#state === 'stopping') this.#state = 'stopped'
    })
  }
}
