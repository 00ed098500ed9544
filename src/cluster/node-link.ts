/**
 * A node among those that share a home, as its edges see it: it takes every
 * request. Commands go to the node that owns home (`ownership.ts`), which may be this
 * one; queries are answered here.
 *
 * What has no answer when the owner changes is sent to the next one, in its order:
 * callers only wait a little longer. An id applies once, so nothing is doubled.
 */
import { isIPv6 } from 'node:net'
import { identityRule } from '../app/identify.ts'
import { noCounts } from '../home/contract.ts'
import { checking } from '../link/validation-tracker.ts'
import {
  type AppDescription,
  type Caller,
  type CommandAddress,
  type CommandMessage,
  carriageOf,
  type IdentityRule,
  type Link,
  type NodeStatus,
  type Operations,
  type OutcomeState,
  type OwnerStatus,
  ownerOperationNames,
  type QueryMessage,
  type Readiness,
  type Sender,
  type Settled,
  type Taken,
} from '../link/contract.ts'
import { finding, quotedMax, sentence } from '../link/finding-contract.ts'
import { nodeFindings } from '../link/node-findings.ts'
import { operate, operationsBy } from '../link/forward.ts'
import { endedBefore } from '../link/outbound-calls.ts'
import { check } from '../owner/admission/validate.ts'
import { noServices } from '../owner/operations.ts'
import { describeOwned } from '../owner/owner.ts'
import { type Sighting, TroubleLog } from '../owner/health/problem-log.ts'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { Wakeup } from '../std/async/wakeup.ts'
import { unless, within } from '../std/async/timeout.ts'
import type { Beats } from './heartbeat-loop.ts'
import { HeldCommand, HeldCommands, type Holder, waitingMax } from './pending-command.ts'
import { OtherNames } from './remote-names.ts'
import { provenMsMax } from './peer-challenge.ts'
import { isNewer, successorOf } from './election.ts'
import { Tenure, type TenureParts } from './ownership.ts'
import { NodeVitals } from './health-metrics.ts'

/** Pause before a command is sent again to an owner that has refused it, and may not the next time, in milliseconds. */
const releasePauseMs = 100
/** A node that gave no sign for so long may be cut off, with commands that it sends later, in milliseconds. */
const cutOffMs = 1_000
/** A command that only newer nodes know is refused once none of them could serve home for so long: others of its key wait behind it, in milliseconds. */
const unfitMsMax = 5_000
/** A node is shown as gone after so long without a sign, in milliseconds. */
const silentMsMax = 2_000
/** Between two looks while the list of nodes waits for a proof, in milliseconds. */
const proofPauseMs = 25

/** Errors by which an owner says that it is none any more. */
const leaving: ReadonlySet<string> = new Set(['owner-changed', 'stopping', 'fenced', 'storage-failed'])

export class NodeLink implements Link, Holder {
  readonly identity: IdentityRule | null
  readonly operations: Required<Operations>
  readonly #parts: TenureParts
  readonly #tenure: Tenure
  readonly #held = new HeldCommands()
  readonly #life = new Lifetime()
  readonly #otherNames: OtherNames
  /** Woken when a node that stops has no command without an answer. */
  readonly #idle = new Wakeup()
  #releasing: NodeJS.Timeout | undefined
  #order = 0
  #unanswered = 0

  /** Joins the nodes on a home. Throws what home refuses with. */
  static async open(parts: TenureParts): Promise<NodeLink> {
    const link = new NodeLink(parts)
    try {
      await link.#tenure.begin()
      TroubleLog.watch(parts.definition.name, link.#life, () => troublesOf(link.#tenure.beats))
      return link
    } catch (error) {
      await link.stop()
      throw error
    }
  }

  private constructor(parts: TenureParts) {
    this.#parts = parts
    const held = this.#held
    this.#tenure = new Tenure(parts, {
      get size() {
        return held.size
      },
      holds: (command) => held.size > 0 || this.#isEarly(command),
      release: () => this.#release(),
    })
    this.#otherNames = new OtherNames({
      self: parts.name,
      beats: () => this.#tenure.beats,
      has: (command) => this.#has(command),
      signal: this.#life.signal,
    })
    this.identity = identityRule(parts.definition)
    this.operations = this.#operations()
  }

  take(message: CommandMessage, caller: Caller): Taken {
    if (this.#life.isOver) {
      caller.refused(new HeadraceError('stopping'))
      return { keep: () => {} }
    }
    this.#order += 1
    this.#unanswered += 1
    const command = new HeldCommand(this, this.#order, message, caller)
    const { link } = this.#tenure
    if (link !== null && !this.#isEarly(message.command) && !this.#held.precede(command)) command.send(link)
    else if (!this.#held.isFull) this.#keep(command)
    else command.refused(new HeadraceError('overloaded'))
    return command
  }

  #keep(command: HeldCommand): void {
    this.#held.add(command)
    // While home changes its owner, the end of that releases what is held.
    if (this.#tenure.link !== null) this.#releasing ??= setTimeout(() => this.#release(), releasePauseMs)
  }

  hold(command: HeldCommand, error: HeadraceError): boolean {
    const { role } = this.#tenure
    // Nobody else takes it. (Another owner that is none any more has given it back: then this one does.)
    const isLast = role === 'ended' || (role === 'owner' && this.#life.isOver && error.code !== 'owner-changed')
    if (isLast || this.#held.size >= waitingMax) return false
    // It was in home when that was left.
    const goesOn = role === 'changing' && error.code === 'outcome-unknown'
    if (!this.#nextKnows(command.name, error) && !leaving.has(error.code) && !goesOn) return false
    this.#keep(command)
    return true
  }

  refusal(command: string, unknown: HeadraceError): Promise<HeadraceError> {
    return this.#otherNames.refusal(command, unknown)
  }

  #has(command: string): boolean {
    return this.#parts.definition.commands.has(command)
  }

  /** Whether a command that the owner did not know is sent again. */
  #nextKnows(command: string, error: unknown): boolean {
    return HeadraceError.is(error) && error.code === 'command-unknown' && this.#isComing(command)
  }

  /** Throws the refusal for the caller, unless the owner did not know a command and the next one will. */
  async #mustCome(command: string, error: unknown): Promise<void> {
    if (!HeadraceError.is(error) || error.code !== 'command-unknown') throw error
    if (this.#isComing(command)) return
    const refusal = await this.refusal(command, error)
    // This node may have heard of the next owner only now.
    if (!this.#isComing(command)) throw refusal
  }

  /** Whether the owner does not know a command, and the next one will: until then it is held, and so is what comes behind it of its key. */
  #isEarly(command: string): boolean {
    const { role, beats } = this.#tenure
    if (role === 'owner') return !this.#has(command) && this.#isComing(command)
    const { nodes, ownership } = beats.census
    const owner = nodes.find(({ name }) => name === ownership?.node)
    return owner !== undefined && !owner.about.commands.includes(command) && this.#isComing(command)
  }

  /** Whether home goes to a node that knows a command, or has just gone there. */
  #isComing(command: string): boolean {
    const { role, beats } = this.#tenure
    if ((role === 'owner' || role === 'changing') && this.#has(command)) return role === 'changing'
    const { census } = beats
    const knowing = census.nodes.filter(({ about }) => about.commands.includes(command))
    return knowing.some(({ name }) => name === census.ownership?.node || isNewer({ self: name, census }))
  }

  /** Whether one of the nodes that know a command can serve home, or could until lately. */
  #mayServe(command: string): boolean {
    const { census, signs } = this.#tenure.beats
    return census.nodes.some(
      ({ name, about }) => about.commands.includes(command) && Math.max(signs.unfitMs(name), signs.silentMs(name)) < unfitMsMax,
    )
  }

  /** Sends what was held, in the order in which it came. */
  #release(): void {
    clearTimeout(this.#releasing)
    this.#releasing = undefined
    const { link } = this.#tenure
    if (link === null) return
    const held = this.#held.take()
    const names = new Set(held.map(({ name }) => name))
    const early = new Set([...names].filter((name) => this.#isEarly(name)))
    for (const command of held) {
      if (early.has(command.name) && (command.isLate || !this.#mayServe(command.name)))
        command.giveUp(new HeadraceError('not-ready', `No node that defines the command '${command.name}' can apply commands right now.`))
      else if (early.has(command.name) || this.#held.precede(command)) this.#keep(command)
      else this.#checking(command.name, command.sent, () => command.send(link))
    }
  }

  /** Schemas and keys of the app run then, and may never return. */
  #checking<T>(command: string, sent: Caller['sent'], run: () => T): T {
    if (sent === undefined) return run()
    const { watch } = this.#parts.links
    return checking(watch, sent[0], [sent[1]], () => {
      watch?.next?.(command)
      return run()
    })
  }

  keyOf(message: CommandMessage, sent: Caller['sent']): string | null {
    const { commands, options } = this.#parts.definition
    try {
      const checked = this.#checking(message.command, sent, () => check(commands, options, message))
      if (!(checked instanceof Promise)) return checked.key
      checked.catch(() => undefined)
    } catch {
      // The owner says what is wrong.
    }
    return null
  }

  answered(): void {
    this.#unanswered -= 1
    if (this.#unanswered === 0 && this.#life.isOver) this.#idle.wake()
  }

  async describe(): Promise<AppDescription> {
    const { definition, dataDir } = this.#parts
    return this.#tenure.owner?.describe() ?? describeOwned(definition, dataDir, { waiting: 0, redone: 0 })
  }

  async identify(headers: Readonly<Record<string, string>>, request?: unknown): Promise<Sender> {
    return this.#parts.identifier.ask(headers, request)
  }

  async ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    const { definition, queries } = this.#parts
    if (definition.queries.has(message.query)) return queries.ask(message, signal)
    const answer = await this.#otherNames.answer(message.query, () => this.#askOwner((owner) => owner.ask(message, signal), signal))
    return answer ?? queries.ask(message, signal)
  }

  async outcome(address: CommandAddress): Promise<OutcomeState> {
    // No owner may know of it.
    if (this.#held.has(address)) return { state: 'pending' }
    const mayCome = this.#mayCome
    try {
      const known = await this.#askOwner((owner) => owner.outcome(address))
      return known.state === 'unknown' && (mayCome || this.#mayCome) ? { state: 'pending' } : known
    } catch (error) {
      await this.#mustCome(address.command, error)
      return { state: 'pending' }
    }
  }

  /** Whether a node may have commands that the owner has not heard of. */
  get #mayCome(): boolean {
    const { census, signs } = this.#tenure.beats
    if (this.#held.size > 0) return true
    return census.nodes.some(({ name, about }) => name !== this.#parts.name && (about.sends === true || signs.silentMs(name) > cutOffMs))
  }

  async awaitOutcome(address: CommandAddress, signal: AbortSignal): Promise<Settled> {
    for (;;) {
      const mayCome = this.#mayCome
      try {
        return await this.#askOwner((owner) => owner.awaitOutcome(address, signal), signal)
      } catch (error) {
        const isMissing = HeadraceError.is(error) && error.code === 'outcome-missing'
        if (!isMissing) await this.#mustCome(address.command, error)
        else if (!mayCome && !this.#mayCome) throw error
        if (signal.aborted) throw isMissing ? error : new HeadraceError('wait-aborted', undefined, { cause: signal.reason })
        await pause(releasePauseMs, signal)
      }
    }
  }

  /** Asks whoever owns home, and the next one when the owner changes meanwhile. */
  async #askOwner<Answer>(ask: (owner: Link) => Promise<Answer>, signal?: AbortSignal): Promise<Answer> {
    for (;;) {
      while (this.#tenure.role === 'changing')
        await unless(this.#tenure.changed(), signal, () => {
          throw new HeadraceError('wait-aborted', undefined, { cause: signal?.reason })
        })
      const owner = this.#tenure.link
      if (owner === null) throw new HeadraceError('stopping')
      try {
        return await ask(owner)
      } catch (error) {
        if (!HeadraceError.is(error) || !leaving.has(error.code) || owner === this.#tenure.link) throw error
      }
    }
  }

  get #readiness(): Readiness {
    const { name } = this.#parts
    const { role, owner, beats, trouble } = this.#tenure
    const drains = beats.census.nodes.some((node) => node.name === name && node.draining)
    const reason = drains ? `The node '${name}' drains and should receive no new requests.` : trouble
    const own = role === 'owner' ? owner?.readiness : undefined
    return { state: own?.state ?? (role === 'ended' ? 'stopped' : 'ready'), reason: own?.reason ?? reason }
  }

  async status(): Promise<OwnerStatus> {
    const { queries } = this.#parts
    const { role, owner } = this.#tenure
    if (role === 'owner' && owner !== null) {
      const status = await owner.status()
      // An owner that was lost meanwhile says that it has failed, and this node goes on.
      if (this.#tenure.owner === owner) return { ...status, ...this.#readiness }
    }
    return {
      ...this.#readiness,
      inFlight: this.#unanswered,
      expectedWaitMs: 0,
      counts: noCounts,
      cache: { ...queries.stats },
    }
  }

  /** Sends what was answered to other nodes. */
  flush(): void {
    this.#tenure.flush()
  }

  /** A node that has just started is not taken for gone, and does not take the others for gone. */
  async #nodes(): Promise<NodeStatus[]> {
    const { beats } = this.#tenure
    const until = performance.now() + provenMsMax
    while (beats.proofs.isAwaited && performance.now() < until && !this.#life.isOver) {
      beats.look()
      await pause(proofPauseMs, this.#life.signal)
    }
    return nodesOf(beats)
  }

  #operations(): Required<Operations> {
    const { home, services, host } = this.#parts
    const vitals = new NodeVitals(this.#parts.name, home, this.#tenure)
    const { metrics, openapi, databases } = { ...noServices, ...services }
    return {
      ...operationsBy(ownerOperationNames, (name, given) =>
        this.#askOwner((owner) => (carriageOf[name].once ? operate(owner, name, given).catch(mayBeDone) : operate(owner, name, given))),
      ),
      status: () => this.status(),
      readiness: async () => this.#readiness,
      metrics,
      openapi,
      databases,
      nodes: () => this.#nodes(),
      vitals: () => vitals.read(),
      drain: async (node, draining) => {
        const { census, signs } = this.#tenure.beats
        if (draining && successorOf({ self: node, census, signs }) === null) throw new HeadraceError('node-alone')
        if (!(await home.drain(node, draining)))
          throw new HeadraceError('node-unknown', `There is no node '${node}'. List the nodes: headrace nodes.`)
        this.#tenure.beats.look()
      },
      reached: async (url, operationsUrl, ownServer) => {
        // A server that listens everywhere is reached where other nodes reach this one.
        const here = (given: string): string => given.replace('//0.0.0.0:', `//${isIPv6(host) ? `[${host}]` : host}:`)
        this.#tenure.urls = {
          url: here(url),
          ...(operationsUrl === undefined ? {} : { operationsUrl: operationsUrl && here(operationsUrl) }),
          ...(ownServer && { ownServer }),
        }
        this.#tenure.beats.look()
      },
    }
  }

  /** Hands home over, waits until the next owner has answered what is in flight, and leaves. */
  stop(): Promise<void> {
    return this.#life.close(() => this.#stop())
  }

  async #stop(): Promise<void> {
    const { definition, queries } = this.#parts
    await this.#tenure.resign()
    if (this.#tenure.role === 'standby' && this.#unanswered > 0) await within(this.#idle.wait(), definition.options.stopTimeoutMs)
    await this.#tenure.end()
    clearTimeout(this.#releasing)
    for (const command of this.#held.take()) command.giveUp(new HeadraceError('stopping'))
    await queries.close()
  }
}

/** For what an owner refuses that has ended in the middle: it may have been done, and the next one is not asked. */
function mayBeDone(error: unknown): never {
  throw HeadraceError.is(error) && (error.code === 'fenced' || error.code === 'storage-failed') ? endedBefore() : error
}

/** While home does not answer, what is known of the others is old. */
function troublesOf(beats: Beats): Sighting[] {
  if (beats.trouble === null)
    return nodeFindings(nodesOf(beats)).flatMap((found) =>
      found.level === 'error' ? [{ check: found.check, explain: () => [found] }] : [],
    )
  const found = `This node cannot reach home. ${sentence(errorMessage(beats.trouble, quotedMax))}`
  const remedy = "Check home's database server, and the network between that server and this node."
  return [{ check: 'database', hides: ['owner', 'nodes'], explain: () => [finding('database', 'error', found, remedy)] }]
}

/** Balancers and load runs go to the urls, so a node that may be one of another database has none. */
function nodesOf({ census: { ownership, batch, nodes }, signs, proofs }: Beats): NodeStatus[] {
  return nodes.map((node) => {
    const { name, draining, about } = node
    const { version, seen } = about
    const isProven = proofs.isProven(node)
    const { url, operationsUrl, ownServer }: Tenure['urls'] = isProven ? about : { url: null }
    const silentMs = Math.round(signs.silentMs(name))
    const owner = ownership?.node === name && !ownership.closed
    return {
      name,
      url,
      ...(operationsUrl === undefined ? {} : { operationsUrl }),
      ...(ownServer && { ownServer }),
      state: !isProven || silentMs > silentMsMax ? 'gone' : draining ? 'draining' : 'ready',
      owner,
      epoch: owner ? ownership.epoch : null,
      lag: owner || seen === 0 ? 0 : Math.max(0, batch - seen),
      version,
      silentMs,
    }
  })
}
