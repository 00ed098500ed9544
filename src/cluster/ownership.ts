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
import type { Census, NodeAbout, SharedHome } from '../home/cluster-contract.ts'
import type { LinkClient } from '../link/client.ts'
import type { AppDescription } from '../link/contract.ts'
import { passOn } from '../link/forward.ts'
import type { LinkServer, LinkServerOptions } from '../link/server.ts'
import { type OpenOwnerOptions, openOwner } from '../owner/open.ts'
import { commandTopic } from '../command-log/contract.ts'
import { closeEngines } from '../owner/command-queue/open.ts'
import { describeOwned, type Owner } from '../owner/owner.ts'
import type { Queries } from '../owner/queries/queries.ts'
import { detach } from '../std/async/detach.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Rounds } from '../std/async/coalescer.ts'
import { Silence } from '../std/async/heartbeat-age.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { unless, within } from '../std/async/timeout.ts'
import { Beats } from './heartbeat-loop.ts'
import { currentAnswer, type Moment } from './response-age.ts'
import { Fitness, reach, tryNeeds } from './eligibility.ts'
import type { Freshness } from './cache-freshness.ts'
import { listenForPeers } from './peers.ts'
import { Proofs } from './peer-challenge.ts'
import { Readiness } from './readiness.ts'
import { type Kept, StandbyLink } from './standby-link.ts'
import { isNewer, isOwnerLate, mayTake, successorOf } from './election.ts'

/** A node that gives no sign for so long is forgotten, in milliseconds. */
const forgetMs = 60_000
/** Longest wait of a node that stands by for a database that is away, once home is free, in milliseconds: another one may reach it. */
const openMsMax = 1_000
/** Longest wait for queues to close that have nothing to finish, in milliseconds: one may be silent. */
const closeMsMax = 500

/** Errors by which a node hears that another one has taken home before it could serve it. */
const overtaken: ReadonlySet<string> = new Set(['home-taken', 'fenced'])

export interface TenureParts extends Omit<OpenOwnerOptions, 'openHome' | 'openQueries' | 'failed' | 'others' | 'lookForNext'> {
  readonly name: string
  readonly home: SharedHome
  readonly queries: Queries
  readonly freshness: Freshness
  /** Where this node listens for the others. */
  readonly host: string
  readonly port: number
  /** Of Headrace. */
  readonly version: string
  readonly links: Pick<LinkServerOptions, 'watch' | 'past'>
}

export class Tenure {
  role: 'standby' | 'changing' | 'owner' | 'ended' = 'changing'
  owner: Owner | null = null
  /** Where clients and operators reach this node. */
  urls: Pick<NodeAbout, 'url' | 'operationsUrl' | 'ownServer'> = { url: null }
  readonly #parts: TenureParts
  readonly #kept: Kept
  readonly #standby: StandbyLink
  readonly #proofs = new Proofs()
  #beats: Beats | null = null
  #peers: LinkServer | null = null
  readonly #looks = new Rounds(() => currentAnswer(async (asked) => this.#heard(await this.#tell(), asked)))
  #ownsSince = 0
  /** The last change that was begun. Never rejects. */
  #change: Promise<void> = Promise.resolve()
  /** Keeps the owners that were lost, until they apply nothing any more. */
  readonly #life = new Lifetime(() => new HeadraceError('stopping'))
  /** Ends when this node has had its time to stop. */
  readonly #grace = new Lifetime()
  readonly #fitness: Fitness
  readonly #readiness: Readiness
  /** Of the owner that has left home; its sign is null while home is not left. */
  readonly #left = new Silence<string | null>()

  constructor(parts: TenureParts, kept: Kept) {
    this.#parts = parts
    this.#kept = kept
    this.#standby = new StandbyLink(parts.name, kept, () => this.beats)
    this.#fitness = new Fitness(() => tryNeeds(parts.home, parts.definition, this.#life))
    this.#readiness = new Readiness({
      self: parts.name,
      missed: () => this.beats.trouble,
      ownerTrouble: () => this.owner?.trouble ?? null,
      tryNeeds: () => tryNeeds(parts.home, parts.definition, this.#life),
    })
  }

  /** Joins, and opens home when nobody owns it. Throws what home refuses with. */
  async begin(): Promise<void> {
    const { definition, dataDir, home, host, port, links } = this.#parts
    const describe = async (): Promise<AppDescription> => describeOwned(definition, dataDir, { waiting: 0, redone: 0 })
    const peers = await listenForPeers(
      { ...passOn(() => this.owner ?? noOwner()), describe, identity: null },
      { host, port },
      // Others may come before this node has joined. Nobody gets in without a key.
      { ...links, isOpen: () => this.role === 'owner' && !this.#life.isOver, keyFor: (identity) => this.#proofs.keyFor(identity) },
    )
    this.#peers = peers
    const about = (): NodeAbout => this.#about(peers.port)
    await home.join(about())
    this.#beats = await Beats.begin({
      home,
      proofs: this.#proofs,
      about,
      heard: (census, asked) => this.#heard(census, asked),
      hurry: () =>
        this.role === 'standby' && (this.#standby.client?.state !== 'owned' || (this.beats.trouble === null && isOwnerLate(this.beats))),
    })
    const { queue } = definition
    // A queue may be silent for long: this node gives no signs meanwhile, so that others take home.
    if (queue !== null && this.#mayTake(true)) await unless(reach(queue, commandTopic(definition.name)), this.#parts.stopping, stoppedEarly)
    // Home may take long to open, and who gives no sign for long is followed by another one.
    this.#beats.start()
    this.#readiness.start(this.#life)
    if (this.#mayTake(true)) await this.#take(true)
    else this.#standBy()
  }

  get link(): Owner | LinkClient | null {
    if (this.role === 'owner') return this.owner
    return this.role === 'standby' ? this.#standby.client : null
  }

  /** Resolves when no change is under way: one may follow another at once. */
  async changed(): Promise<void> {
    for (let change: Promise<void> | null = null; change !== this.#change; await change) change = this.#change
  }

  get beats(): Beats {
    if (this.#beats === null) throw new HeadraceError('not-ready')
    return this.#beats
  }

  #about(port: number): NodeAbout {
    const { host, version, definition, freshness } = this.#parts
    const fit = this.role !== 'standby' || this.#fitness.isFit
    const { client } = this.#standby
    const sends = this.#kept.size > 0 || (client !== null && (this.role === 'changing' || client.isUnread))
    const names = { commands: [...definition.commands.keys()], queries: [...definition.queries.keys()] }
    const trouble = this.#readiness.told
    return { host, port, ...this.urls, ...this.#proofs.told, version, ...names, seen: freshness.known, fit, sends, trouble }
  }

  #heard(census: Census, asked: Moment): void {
    const { name, home, freshness } = this.#parts
    const { ownership, nodes, batch, server, lost } = census
    this.#standby.look()
    this.#readiness.heard(census)
    if (this.role === 'standby') {
      this.#standby.follow(ownership?.owner)
      const { isFit, isRested } = this.#fitness
      const may = isFit || (isRested && this.successor === null)
      if (this.#mayTake(false) && may) this.#begin(() => this.#take(false))
      else if (!isFit || this.#asks) detach(this.#prepare())
      return
    }
    // Home may have been asked before this node owned it, and have answered late.
    if (this.role !== 'owner' || asked.at < this.#ownsSince) return
    if (lost !== undefined || ownership?.node !== name) {
      this.owner?.lose(lost ?? new HeadraceError('fenced', `The node '${ownership?.node}' owns home now.`))
      return
    }
    freshness.owned(asked, { server, reign: ownership.reign, batch })
    for (const node of nodes) if (this.beats.signs.silentMs(node.name) > forgetMs) detach(home.forget(node).catch(ignored))
    const drains = nodes.some((node) => node.name === name && node.draining)
    // This node may have asked for home, and its request arrived when it had home already.
    const named = ownership.successor === name ? null : ownership.successor
    const next = named ?? (drains ? this.successor : null)
    if (next !== null) this.#begin(() => this.#handOver(next))
  }

  /** Whether this node should own home, and nobody knows yet. */
  get #asks(): boolean {
    const { name } = this.#parts
    const { census } = this.beats
    return census.ownership?.successor !== name && isNewer({ self: name, census })
  }

  /** Finds out whether this node can serve home, and then asks for it if it should have it. */
  async #prepare(): Promise<void> {
    const { name, home } = this.#parts
    const { isFit } = this.#fitness
    try {
      if ((await this.#fitness.check()) && this.role === 'standby' && !this.#life.isOver && this.#asks) await home.propose(name)
    } catch (error) {
      if (isFit && this.role === 'standby' && !this.#life.isOver) this.#warn(error)
    }
  }

  #warn(error: unknown): void {
    const message = `This node cannot become the owner of home: ${errorMessage(error)}`
    tell('headrace:notice', () => ({ app: this.#parts.definition.name, level: 'warn', message }))
  }

  /** Ends the owner of this node if another one has taken home, and this one has not heard of it yet. */
  async #lookForNext(): Promise<void> {
    if (!this.#parts.freshness.isSure) await this.#looks.next()
  }

  /** A sign of life between those that come by themselves. */
  async #tell(): Promise<Census> {
    if (this.#peers === null) throw new HeadraceError('not-ready')
    return this.#parts.home.beat(this.#about(this.#peers.port))
  }

  /** Who would own home next. */
  get successor(): string | null {
    const { census, signs } = this.beats
    return successorOf({ self: this.#parts.name, census, signs })
  }

  #mayTake(starting: boolean): boolean {
    const { census, signs } = this.beats
    const { ownership } = census
    const leftMs = this.#left.look(ownership?.closed === true ? ownership.owner : null, performance.now())
    return mayTake({ self: this.#parts.name, census, signs, starting, leftMs: ownership?.closed === true ? leftMs : 0 })
  }

  /** One change at a time, and none once this node ends. */
  #begin(change: () => Promise<void>): void {
    if (this.#life.isOver) return
    this.role = 'changing'
    this.#change = change().catch((error: unknown) => {
      this.#warn(error)
      this.#readiness.ownerFailed(error)
      this.#fitness.failed()
      this.#standBy()
    })
  }

  async #take(starting: boolean): Promise<void> {
    const { home, queries, freshness, links: _, ...parts } = this.#parts
    const { census } = this.beats
    // Only the node whose process ended knows how.
    const past = census.ownership?.node === parts.name && !census.ownership.closed ? parts.past : null
    const openHome: OpenHome = (options) =>
      home.open(starting ? options : { ...options, databaseWaitMs: openMsMax, stopping: this.#grace.signal }, census)
    // From now on this node alone writes; its cache has to know of those who wrote before.
    const openQueries = async (): Promise<Queries> => {
      await freshness.current(queries)
      return queries
    }
    let owner: Owner | null = null
    let lost: HeadraceError | null = null
    const failed = (error: HeadraceError): void => {
      lost = error
      if (!overtaken.has(error.code)) this.#readiness.ownerFailed(error)
      if (owner !== null && this.owner === owner) this.#lose(owner)
    }
    // Others take home at once from a node that says that it cannot serve it.
    if (census.nodes.some(({ name, about }) => name === parts.name && !about.fit)) await this.#tell()
    try {
      const others = census.nodes.some(({ name }) => name !== parts.name)
      owner = await openOwner({ ...parts, past, others, openHome, openQueries, failed, lookForNext: () => this.#lookForNext() })
      if (lost !== null) throw lost
    } catch (error) {
      if (owner !== null) this.#dismiss(owner)
      if (!HeadraceError.is(error) || (!overtaken.has(error.code) && error !== lost)) throw error
      // It was this node's turn, and it took too long.
      if (census.ownership?.closed === true && census.ownership.successor === parts.name) this.#fitness.failed()
      this.#standBy()
      return
    }
    this.#fitness.served()
    this.#ownsSince = performance.now()
    this.owner = owner
    this.role = 'owner'
    this.#standby.close(new HeadraceError('owner-changed'))
    this.#kept.release()
  }

  /** Leaves home to another node. What was not applied is sent there. */
  async #handOver(successor: string): Promise<void> {
    this.#parts.freshness.disowned()
    this.#peers?.pause()
    const { owner } = this
    await owner?.stop(successor)
    // It was lost meanwhile, and there may be another one by now.
    if (this.owner !== owner) return
    this.#parts.freshness.ended()
    this.#peers?.drop()
    this.owner = null
    this.#standBy()
  }

  /** Another node has become the owner, or nobody knows how home is now. The callers of the owner hear of it next, and are held. */
  #lose(owner: Owner): void {
    // A node that ends takes home no more, and sends nothing elsewhere.
    this.role = this.#life.isOver ? 'ended' : 'changing'
    this.#parts.freshness.disowned()
    this.#peers?.drop()
    this.owner = null
    this.#change = new Promise(setImmediate).then(() => this.#standBy())
    this.#dismiss(owner)
  }

  #dismiss(owner: Owner): void {
    detach(this.#life.keep(owner.stop().catch(ignored)))
  }

  #standBy(): void {
    if (this.role === 'ended') return
    this.role = 'standby'
    this.#standby.open()
    this.#kept.release()
  }

  /** Why a write would not go through; null when it would, perhaps after a change of the owner. */
  get trouble(): string | null {
    return this.#readiness.reason ?? this.#standby.trouble
  }

  /** Sends what was answered to other nodes. */
  flush(): void {
    this.#peers?.flush()
  }

  /** Hands home over when there is another node, so that it can answer what is in flight here. */
  async resign(): Promise<void> {
    this.#grace.after(this.#parts.definition.options.stopTimeoutMs, 'idle', () => this.#grace.end())
    await this.changed()
    const next = this.role === 'owner' ? this.successor : null
    if (next !== null) this.#begin(() => this.#handOver(next))
    await this.changed()
  }

  end(): Promise<void> {
    return this.#life.close(() => this.#end())
  }

  async #end(): Promise<void> {
    // It may have begun to take home since it resigned.
    await this.changed()
    this.#grace.end()
    this.#peers?.pause()
    await this.owner?.stop()
    this.role = 'ended'
    this.#beats?.stop()
    this.#standby.close()
    await this.#peers?.close()
    await within(this.#life.settled(), this.#parts.definition.options.stopTimeoutMs)
    await within(closeEngines(this.#parts.definition), closeMsMax).catch(ignored)
    await this.#parts.home.close()
  }
}

const ignored = (): void => {}

function noOwner(): never {
  throw new HeadraceError('owner-changed')
}

function stoppedEarly(): never {
  throw new HeadraceError('engine-unavailable', 'The app was asked to stop before its queue had responded.')
}
