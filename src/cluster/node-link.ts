/**
 * The link that edges use when several nodes share a home. It accepts every request. Commands go to the node that owns
 * home (see `ownership-controller.ts`), which may be this node. Queries run on this node, and live queries on the owner.
 *
 * When the owner changes, commands without a response are resent to the next owner in their original order, so callers
 * only wait a little longer. An id is applied only once, so resending causes no duplicates.
 */
import { findQuery, unknownQuery } from '../app/query-access.ts'
import { isInternal } from '../app/command.ts'
import { identityRule, type IdentityRule, type Sender } from '../app/identify-caller.ts'
import { noCounts } from '../home/contract.ts'
import { trackValidation } from '../link/input-validation-tracker.ts'
import {
  type AppDescription,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  routingRules,
  type Link,
  type Operations,
  type OutcomeState,
  type OwnerStatus,
  ownerOperationNames,
  type QueryMessage,
  type Readiness,
  type Settled,
  type Taken,
  type WatchMessage,
} from '../link/contract.ts'
import { componentOperations } from '../operate/attention/component-attention.ts'
import { callOperation, createOperations } from '../link/forward.ts'
import { ownerExitedError } from '../link/outbound-calls.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { rethrowOwnerError } from '../watch/outdated-owner.ts'
import { validateCommand } from '../owner/admission/validate.ts'
import { noServices } from '../owner/operator-requests.ts'
import { type DetectedProblem, ProblemLog } from '../operate/doctor/problem-log.ts'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { withAbort, withTimeout } from '../std/async/timeout.ts'
import { PendingCommand, PendingCommands, type CommandHolder, waitingMax } from './pending-command.ts'
import { RemoteNameLookup } from './remote-name-lookup.ts'
import { detectClusterProblems, listNodes, urlsOf } from './node-status.ts'
import { hasNewerCommands, successorOf } from './election.ts'
import { OwnershipController, type OwnershipDependencies } from './ownership-controller.ts'
import { NodeHealthMetrics } from './node-health-metrics.ts'
import { describeApp } from '../operate/app-description.ts'

/** For a command that the owner has refused but may accept next time. */
const resendDelayMs = 100
/** A node without a heartbeat for this long may be disconnected, and may still hold commands that it will send later. */
const partitionedAfterMs = 1_000
/**
 * How long a command that only newer nodes define may wait while none of those nodes can become the owner. Until it is
 * refused, it blocks later commands with the same key.
 */
const ineligibleMsMax = 5_000

/** These codes mean that the responding node is no longer the owner. */
const ownerLostCodes: ReadonlySet<string> = new Set(['owner-changed', 'stopping', 'fenced', 'storage-failed'])

export class NodeLink implements Link, CommandHolder {
  readonly identity: IdentityRule | null
  readonly operations: Operations
  readonly #dependencies: OwnershipDependencies
  readonly #ownership: OwnershipController
  readonly #pending = new PendingCommands()
  readonly #lifetime = new Lifetime()
  readonly #remoteNameLookup: RemoteNameLookup
  readonly #idle = new Wakeup()
  #resendTimer: NodeJS.Timeout | undefined
  #sequence = 0
  #inFlight = 0

  /** Joins the cluster. Throws home's error if joining or opening home fails. */
  static async open(dependencies: OwnershipDependencies): Promise<NodeLink> {
    const link = new NodeLink(dependencies)
    try {
      await link.#ownership.start()
      // A partition's home still lists a killed node that is back and runs other partitions. Only the agents know who is gone.
      const applies = ({ check }: DetectedProblem): boolean => dependencies.edges === undefined || check !== 'nodes'
      ProblemLog.watch(dependencies.definition.name, link.#lifetime, () =>
        detectClusterProblems(link.#ownership.heartbeats).filter(applies),
      )
      return link
    } catch (error) {
      await link.stop()
      throw error
    }
  }

  private constructor(dependencies: OwnershipDependencies) {
    this.#dependencies = dependencies
    const pending = this.#pending
    this.#ownership = new OwnershipController(dependencies, {
      get size() {
        return pending.size
      },
      mustWait: (command) => pending.size > 0 || this.#needsNextOwner(command),
      resend: () => this.#resendPending(),
    })
    this.#remoteNameLookup = new RemoteNameLookup({
      self: dependencies.name,
      heartbeats: () => this.#ownership.heartbeats,
      definesCommand: (command) => this.#definesCommand(command),
      signal: this.#lifetime.signal,
    })
    this.identity = identityRule(dependencies.definition)
    this.operations = this.#operations()
  }

  take(message: CommandMessage, caller: Caller): Taken {
    if (this.#lifetime.isClosed) {
      caller.refused(new HeadraceError('stopping'))
      return { keep: () => {} }
    }
    this.#sequence += 1
    this.#inFlight += 1
    const command = new PendingCommand(this, this.#sequence, message, caller)
    const { link } = this.#ownership
    if (link !== null && !this.#needsNextOwner(message.command) && !this.#pending.blocks(command)) command.send(link)
    else if (!this.#pending.isFull) this.#addPending(command)
    else command.refused(new HeadraceError('overloaded'))
    return command
  }

  #addPending(command: PendingCommand): void {
    this.#pending.add(command)
    // While the owner is changing, no timer is needed, because the end of the change resends the commands.
    if (this.#ownership.link !== null) this.#resendTimer ??= setTimeout(() => this.#resendPending(), resendDelayMs)
  }

  hold(command: PendingCommand, error: HeadraceError): boolean {
    const { role } = this.#ownership
    // No later owner will receive the command if this node has shut down, or is the owner and is stopping. However, a
    // stopping owner still applies a command that a former owner refused with 'owner-changed'.
    const isLast = role === 'ended' || (role === 'owner' && this.#lifetime.isClosed && error.code !== 'owner-changed')
    if (isLast || this.#pending.size >= waitingMax) return false
    // The command was already stored in home when the owner released home, so the next owner can report its outcome.
    const mayContinue = role === 'changing' && error.code === 'outcome-unknown'
    if (!this.#willNextOwnerAccept(command.name, error) && !ownerLostCodes.has(error.code) && !mayContinue) return false
    this.#addPending(command)
    return true
  }

  unknownCommandError(command: string, unknownError: HeadraceError): Promise<HeadraceError> {
    return this.#remoteNameLookup.unknownCommandError(command, unknownError)
  }

  #definesCommand(command: string): boolean {
    const definition = this.#dependencies.definition.commands.get(command)
    return definition !== undefined && !isInternal(definition)
  }

  /** True if the owner refused the command as unknown, but the next owner defines it. */
  #willNextOwnerAccept(command: string, error: unknown): boolean {
    return HeadraceError.is(error) && error.code === 'command-unknown' && this.#nextOwnerDefines(command)
  }

  /** Throws the error that the caller should receive, unless the command should be resent to the next owner. */
  async #throwUnlessNextOwnerDefines(command: string, error: unknown): Promise<void> {
    if (!HeadraceError.is(error) || error.code !== 'command-unknown') throw error
    if (this.#nextOwnerDefines(command)) return
    const refusal = await this.unknownCommandError(command, error)
    // This node may have learned of the next owner during the wait above.
    if (!this.#nextOwnerDefines(command)) throw refusal
  }

  /** A command that only the next owner defines stays pending, together with the later commands of its key. */
  #needsNextOwner(command: string): boolean {
    const { role, heartbeats } = this.#ownership
    if (role === 'owner') return !this.#definesCommand(command) && this.#nextOwnerDefines(command)
    const { nodes, ownership } = heartbeats.clusterState
    const owner = nodes.find(({ name }) => name === ownership?.node)
    return owner !== undefined && !owner.about.commands.includes(command) && this.#nextOwnerDefines(command)
  }

  /** Returns true if ownership is about to move, or has just moved, to a node that defines the command. */
  #nextOwnerDefines(command: string): boolean {
    const { role, heartbeats } = this.#ownership
    if ((role === 'owner' || role === 'changing') && this.#definesCommand(command)) return role === 'changing'
    const { clusterState } = heartbeats
    const definingNodes = clusterState.nodes.filter(({ about }) => about.commands.includes(command))
    return definingNodes.some(({ name }) => name === clusterState.ownership?.node || hasNewerCommands({ self: name, clusterState }))
  }

  /** Returns true if a node that defines the command can become the owner, or could until recently. */
  #hasEligibleNodeFor(command: string): boolean {
    const { clusterState, failureDetector } = this.#ownership.heartbeats
    return clusterState.nodes.some(
      ({ name, about }) =>
        about.commands.includes(command) && Math.max(failureDetector.ineligibleMs(name), failureDetector.silentMs(name)) < ineligibleMsMax,
    )
  }

  #resendPending(): void {
    clearTimeout(this.#resendTimer)
    this.#resendTimer = undefined
    const { link } = this.#ownership
    if (link === null) return
    const pending = this.#pending.takeAll()
    const names = new Set(pending.map(({ name }) => name))
    const needNextOwner = new Set([...names].filter((name) => this.#needsNextOwner(name)))
    for (const command of pending) {
      if (needNextOwner.has(command.name) && (command.hasTimedOut || !this.#hasEligibleNodeFor(command.name)))
        command.abandon(new HeadraceError('not-ready', `No node that defines the command '${command.name}' can apply commands right now.`))
      else if (needNextOwner.has(command.name) || this.#pending.blocks(command)) this.#addPending(command)
      else this.#trackValidation(command.name, command.sent, () => command.send(link))
    }
  }

  /** `run` executes the app's schemas and key functions, which may never return. */
  #trackValidation<T>(command: string, sent: Caller['sent'], run: () => T): T {
    if (sent === undefined) return run()
    const { watch } = this.#dependencies.links
    return trackValidation(watch, sent[0], [sent[1]], () => {
      watch?.nextInput?.(command)
      return run()
    })
  }

  keyOf(message: CommandMessage, sent: Caller['sent']): string | null {
    const { commands, options } = this.#dependencies.definition
    try {
      const checked = this.#trackValidation(message.command, sent, () => validateCommand(commands, options, message))
      if (!(checked instanceof Promise)) return checked.key
      checked.catch(() => undefined)
    } catch {
      // The owner validates the command again and reports the error to the caller.
    }
    return null
  }

  onCommandFinished(): void {
    this.#inFlight -= 1
    if (this.#inFlight === 0 && this.#lifetime.isClosed) this.#idle.wake()
  }

  async describe(): Promise<AppDescription> {
    const { definition, dataDir } = this.#dependencies
    return this.#ownership.owner?.describe() ?? describeApp(definition, dataDir)
  }

  async identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    return this.#dependencies.authenticator.authenticate(headers, request)
  }

  async ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    const { definition, queries } = this.#dependencies
    if (definition.queries.has(message.query)) return queries.run(message, signal)
    const result = await this.#remoteNameLookup.forwardQuery(message.query, () =>
      this.#callOwner((owner) => owner.ask(message, signal), signal),
    )
    return result ?? queries.run(message, signal)
  }

  async watch(message: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    const { definition, queries } = this.#dependencies
    const query = findQuery(definition.queries, message)
    const watchOnOwner = (): Promise<WatchReply> => this.#callOwner((owner) => owner.watch(message, signal), signal)
    if (query !== undefined) {
      const isRemote = this.#ownership.role !== 'owner'
      // During a deployment, this node's rules for access may be stricter than the owner's.
      if (isRemote && message.poll === undefined) await queries.keyOf(message)
      return watchOnOwner().catch((error: unknown) => rethrowOwnerError(error, query, isRemote))
    }
    const reply = await this.#remoteNameLookup.forwardQuery(message.query, watchOnOwner)
    if (reply === null) throw unknownQuery(definition.queries, message.query)
    return reply
  }

  async outcome(address: CommandAddress): Promise<OutcomeState> {
    // The command is still pending on this node, so the owner may not know about it.
    if (this.#pending.has(address)) return { state: 'pending' }
    const mayBeUndelivered = this.#mayHaveUndeliveredCommands
    try {
      const known = await this.#callOwner((owner) => owner.outcome(address))
      return known.state === 'unknown' && (mayBeUndelivered || this.#mayHaveUndeliveredCommands) ? { state: 'pending' } : known
    } catch (error) {
      await this.#throwUnlessNextOwnerDefines(address.command, error)
      return { state: 'pending' }
    }
  }

  get #mayHaveUndeliveredCommands(): boolean {
    const { clusterState, failureDetector } = this.#ownership.heartbeats
    if (this.#pending.size > 0) return true
    return clusterState.nodes.some(
      ({ name, about }) => name !== this.#dependencies.name && (about.sends || failureDetector.silentMs(name) > partitionedAfterMs),
    )
  }

  async awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    for (;;) {
      const mayBeUndelivered = this.#mayHaveUndeliveredCommands
      try {
        return await this.#callOwner((owner) => owner.awaitOutcome(address, signal), signal)
      } catch (error) {
        const isMissing = HeadraceError.is(error) && error.code === 'outcome-missing'
        if (!isMissing) await this.#throwUnlessNextOwnerDefines(address.command, error)
        else if (!mayBeUndelivered && !this.#mayHaveUndeliveredCommands) throw error
        if (signal.aborted) throw isMissing ? error : new HeadraceError('wait-aborted', undefined, { cause: signal.reason })
        await pause(resendDelayMs, signal)
      }
    }
  }

  /** If the owner changes during the call, repeats the call on the next owner. */
  async #callOwner<Result>(call: (owner: Link) => Promise<Result>, signal?: AbortSignal): Promise<Result> {
    for (;;) {
      while (this.#ownership.role === 'changing')
        await withAbort(this.#ownership.waitForTransition(), signal, () => {
          throw new HeadraceError('wait-aborted', undefined, { cause: signal?.reason })
        })
      const owner = this.#ownership.link
      if (owner === null) throw new HeadraceError('stopping')
      try {
        return await call(owner)
      } catch (error) {
        if (!HeadraceError.is(error) || !ownerLostCodes.has(error.code) || owner === this.#ownership.link) throw error
      }
    }
  }

  get #readiness(): Readiness {
    const { name } = this.#dependencies
    const { role, owner, heartbeats, unreadyReason } = this.#ownership
    const isDraining = heartbeats.clusterState.nodes.some((node) => node.name === name && node.draining)
    const reason = isDraining ? `The node '${name}' drains and should receive no new requests.` : unreadyReason
    const ownerReadiness = role === 'owner' ? owner?.readiness : undefined
    return { state: ownerReadiness?.state ?? (role === 'ended' ? 'stopped' : 'ready'), reason: ownerReadiness?.reason ?? reason }
  }

  async status(): Promise<OwnerStatus> {
    const { queries } = this.#dependencies
    const { role, owner } = this.#ownership
    if (role === 'owner' && owner !== null) {
      const status = await owner.status()
      // If this node lost ownership during the call, the replaced owner reports 'failed', but this node keeps running.
      if (this.#ownership.owner === owner) return { ...status, ...this.#readiness }
    }
    return {
      ...this.#readiness,
      inFlight: this.#inFlight,
      expectedWaitMs: 0,
      counts: noCounts,
      cache: { ...queries.stats },
    }
  }

  flush(): void {
    this.#ownership.flush()
  }

  #operations(): Operations {
    const { home, services } = this.#dependencies
    const healthMetrics = new NodeHealthMetrics(this.#dependencies.name, home, this.#ownership)
    const { metrics, openapi, databases, partitions, routes } = { ...noServices, ...services }
    const callOwner = (name: keyof Operations, args: readonly unknown[]): Promise<unknown> =>
      this.#callOwner((owner) =>
        routingRules[name].once ? callOperation(owner, name, args).catch(rethrowAsUncertain) : callOperation(owner, name, args),
      )
    return {
      ...createOperations(ownerOperationNames, callOwner),
      // Only the owner has the app's own queues open, so a standby node adds the components of the owner's process to its own.
      ...componentOperations({ process: 'owner', operations: createOperations(['componentAttention', 'actOnComponents'], callOwner) }),
      status: () => this.status(),
      readiness: async () => this.#readiness,
      metrics,
      openapi,
      databases,
      partitions,
      routes,
      partitionStatus: async (shouldOwn, isLeaving, address) => {
        if (address) await this.#ownership.followHttpAddress(address)
        return this.#ownership.partitionStatus(shouldOwn, isLeaving)
      },
      nodes: () => listNodes(this.#ownership.heartbeats, this.#lifetime),
      vitals: () => healthMetrics.read(),
      drain: async (node, draining) => {
        const { clusterState, failureDetector } = this.#ownership.heartbeats
        if (draining && successorOf({ self: node, clusterState, failureDetector }) === null) throw new HeadraceError('node-alone')
        if (!(await home.drain(node, draining)))
          throw new HeadraceError('node-unknown', `There is no node '${node}'. List the nodes: headrace nodes.`)
        this.#ownership.heartbeats.trigger()
      },
      reached: async (...address) => {
        this.#ownership.urls = urlsOf(address, await this.#ownership.followHttpAddress(address))
        this.#ownership.heartbeats.trigger()
      },
    }
  }

  /** Hands over ownership, waits until the next owner has responded to the in-flight commands, and leaves the cluster. */
  stop(): Promise<void> {
    return this.#lifetime.close(() => this.#stop())
  }

  async #stop(): Promise<void> {
    const { definition, queries } = this.#dependencies
    const deadline = StopDeadline.forPart(this.#dependencies.stopDeadline, definition.options.stopTimeoutMs)
    await this.#ownership.resign(deadline)
    if (this.#ownership.role === 'standby' && this.#inFlight > 0) await withTimeout(this.#idle.wait(), deadline.msUntil('work'))
    await this.#ownership.end(deadline)
    clearTimeout(this.#resendTimer)
    for (const command of this.#pending.takeAll()) command.abandon(new HeadraceError('stopping'))
    await queries.close()
  }
}

/**
 * For an operation that is not safe to repeat. If the owner failed during the operation, it may have taken effect. The
 * error then says so, and the operation is not retried on the next owner.
 */
function rethrowAsUncertain(error: unknown): never {
  throw HeadraceError.is(error) && (error.code === 'fenced' || error.code === 'storage-failed') ? ownerExitedError() : error
}
