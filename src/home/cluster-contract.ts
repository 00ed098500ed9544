/**
 * A home that several nodes share: who they are, and which of them owns it. One
 * owner at a time writes; the others stand by.
 *
 * Nothing here is needed for correctness but `open`: whoever opens home shuts
 * every owner before it out, in the transaction that makes it the owner. The
 * rest finds out when that is worth doing, and where the owner is.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import type { Home, HomeOptions } from './contract.ts'

/** What tells a node from the others. */
export interface NodeIdentity {
  readonly name: string
  /** Stays the same when a process of the node is started anew. */
  readonly life: string
  /** Whether the node ends because it cannot go on. Then it stays listed, as one that has died, so that the others miss it. */
  readonly hasFailed?: () => boolean
}

/** What a node says of itself. */
export interface NodeInfo {
  /** Where other nodes reach it. */
  readonly host: string
  readonly port: number
  /** Where clients reach it; null while it does not listen for any. */
  readonly url: string | null
  /** As in its status. */
  readonly operationsUrl?: string | null
  readonly ownServer?: true
  /** Of Headrace. */
  readonly version: string
  /** The commands of its app. */
  readonly commands: readonly string[]
  /** Its queries. Nodes of 0.2.0 do not say so. */
  readonly queries?: readonly string[]
  /** The last batch that its cache knows of. */
  readonly seen: number
  /** It can serve home, as far as it knows. */
  readonly fit: boolean
  /** It has commands that the owner may not have heard of yet. Nodes of earlier versions do not say so. */
  readonly sends?: boolean
  /** Why no write would go through while it owns home. Nodes of earlier versions do not say so. */
  readonly trouble?: string | undefined
  /** Made up by its process, and those that it has read of the others: see `cluster/peer-challenge.ts`. Nodes of 0.2.0 have neither. */
  readonly challenge?: string
  readonly repeats?: readonly string[]
}

/** A node, as home has it. */
export interface NodeRow {
  readonly name: string
  /** Grows with every node that joins. */
  readonly joined: number
  /** Grows as long as the node lives. */
  readonly beat: number
  /** It wants no new requests, and does not want to own home. */
  readonly draining: boolean
  readonly about: NodeInfo
}

/** Who owns home. */
export interface Ownership {
  readonly node: string
  /** Of this opening of home; each owner has another one. */
  readonly owner: string
  readonly epoch: number
  /** The name of this reign among all that this home has ever had, also among those that a failover has undone. */
  readonly term: string
  /** It has left home in order. */
  readonly closed: boolean
  /** The node that is to be the next owner. */
  readonly successor: string | null
  /** Its process has ended, or has lost its session: the lock that it holds as long as it lives is free. */
  readonly ended: boolean
  /** How long ago its node gave the last sign, by the clock of the server, in milliseconds. */
  readonly silentMs: number
}

export interface ClusterState {
  /** Null while nobody has ever owned home. */
  readonly ownership: Ownership | null
  /** The last batch. */
  readonly batch: number
  /** The one that home is on: another name for each server, and for each of its starts. */
  readonly server: string
  /** What the keys of the links between nodes are made of. */
  readonly secret: string
  readonly nodes: readonly NodeRow[]
  /** Told while a node without a challenge is listed: the rows of the nodes may come from another database, by logical replication. */
  readonly isSubscriber?: boolean
  /** Set when home does not have all that this node has committed as its owner: a standby that was behind took the place of the server. */
  readonly lost?: HeadraceError
}

/**
 * A batch, the reign in which it was the last one, and the server that said so.
 * The number alone does not tell: a standby that was behind when it took the place
 * of the server counts from where it was, so that other batches get the same
 * numbers. And what was read after the question may be of later batches, which
 * that standby did not get.
 */
export interface ObservedBatch {
  readonly server: ClusterState['server']
  readonly term: string
  readonly batch: number
}

/** The last batch of home, and the server that had it. */
export type ServerBatch = Pick<ObservedBatch, 'server' | 'batch'>

/** The last batch that a node knows of. */
export interface KnownBatch extends ServerBatch {
  /** The server on which home had been taken last then; '-' when home did not say. */
  readonly takenOn: string
  /** When the node heard of it first, in milliseconds since 1970. */
  readonly at: number
}

/** Keeps the last batch that a node knows of for its next process. Each call has left the process when it returns, and none throws. */
export interface LastBatchStore {
  read(): KnownBatch | null
  write(known: KnownBatch): void
}

/** What is older in a cache than home. */
export interface Invalidations {
  /** The batch up to which this is known. */
  readonly seen: ObservedBatch
  /** Keys of cached answers; null when too much has happened, and everything may be old. */
  readonly keys: readonly string[] | null
}

export interface SharedHome {
  /** The address of this machine on its way to home: others that reach home likely reach it there. */
  readonly host: string
  /** How often home has fallen silent. Connections of an earlier time may lead nowhere. */
  readonly timeoutCount: number
  /** Enters this node. Throws 'node-name-taken' when another one of its name lives. */
  join(info: NodeInfo): Promise<void>
  /** Tells that this node lives, and hears who else does. It joins again when others took it for gone. */
  heartbeat(info: NodeInfo): Promise<ClusterState>
  /**
   * Makes this node the owner, if home is still as it was seen: nobody else has
   * become the owner, and the owner seen gave no other sign, if it could serve home. Throws 'home-taken'
   * otherwise, and all that opening a home throws.
   */
  open(options: HomeOptions, observed: ClusterState): Promise<Home>
  /** Looks whether this node could open home, and changes nothing. Throws why it could not. */
  probe(): Promise<void>
  /** Connections that the server would still give to the app. It needs none more itself. */
  connectionsLeft(): Promise<number>
  /** Names the next owner; the one that is there hands home over to it. */
  proposeSuccessor(successor: string): Promise<void>
  /** Lets a node drain, or take requests again. False when there is no such node. */
  drain(name: string, draining: boolean): Promise<boolean>
  /** Forgets a node that gives no sign any more, if it has not given another one since it was seen. */
  removeNode(node: NodeRow): Promise<void>
  /** What a cache that knows everything up to batch `since` must drop; null for one that knows nothing. */
  invalidatedSince(since: ObservedBatch | null): Promise<Invalidations>
  /** Takes this node out, and closes the connections. */
  close(): Promise<void>
}
