/** The link of a standby to the node that owns home. It follows the owner that home names, once that is proven to use this database. */
import type { NodeRow } from '../home/cluster-contract.ts'
import { LinkClient } from '../link/client.ts'
import { unavailableMsMax } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import type { HeartbeatLoop } from './heartbeat-loop.ts'
import { waitingMax, waitingUnitsMax } from './pending-command.ts'
import { connectToPeer } from './peers.ts'
import { OwnerReachability } from './owner-reachability.ts'

/** A node that has not reached the owner for so long wants no new requests, in milliseconds: by then there would be another owner. */
const unreachableMsMax = 5_000

/** Commands of this node that it sends to no owner now. */
export interface PendingQueue {
  readonly size: number
  /** Whether a command has to wait here, perhaps behind others. */
  holds(command: string): boolean
  /** There is somebody new to send them to. */
  resend(): void
}

export class StandbyLink {
  readonly #self: string
  readonly #pending: PendingQueue
  readonly #heartbeats: () => HeartbeatLoop
  readonly #reachability = new OwnerReachability()
  #client: LinkClient | null = null
  /** The opening of home whose owner the link leads to. */
  #linkedOwner: string | null = null
  /** The opening of home whose owner was sent what waits in the link. */
  #sentTo: string | null = null
  /** When the owner was reached last, or had not to be. */
  #reachedAt = performance.now()

  /** `self` is the name of this node. */
  constructor(self: string, pending: PendingQueue, heartbeats: () => HeartbeatLoop) {
    this.#self = self
    this.#pending = pending
    this.#heartbeats = heartbeats
  }

  /** Null unless it is open. */
  get client(): LinkClient | null {
    return this.#client
  }

  open(): void {
    this.#client ??= new LinkClient({
      connect: () => {
        const { clusterState, peerChallenge } = this.#heartbeats()
        const { ownership, nodes } = clusterState
        const owner = nodes.find(({ name }) => name === ownership?.node)
        this.#linkedOwner = null
        if (owner === undefined || ownership?.closed !== false || owner.name === this.#self) return null
        const credentials = peerChallenge.credentialsFor(owner)
        if (credentials === null) return null
        this.#linkedOwner = ownership.owner
        if (this.#sentTo !== ownership.owner) this.#switchOwner(ownership.owner)
        const markReachable = (): void => this.#reachability.markReachable()
        return connectToPeer(owner.about, credentials).on('secureConnect', markReachable).on('data', markReachable)
      },
      unavailableMsMax,
      waitingMax,
      waitingUnitsMax,
      expectsOwner: true,
      pingsWhenIdle: true,
      onDisconnect: () => this.#heartbeats().trigger(),
    })
  }

  /** Refuses what waits in the link. It can be opened again. */
  close(reason?: HeadraceError): void {
    this.#client?.close(reason)
    this.#client = null
  }

  /** Another owner may not know a command that the last one has not answered: then later ones must not pass it. */
  #switchOwner(owner: string): void {
    this.#sentTo = owner
    this.#reachability.markReachable()
    this.#client?.returnCommands((command) => this.#pending.holds(command))
    this.#pending.resend()
  }

  /** Notes whether the owner is reached now. */
  checkReachability(): void {
    const now = performance.now()
    if (!this.#isUnreachable) this.#reachedAt = now
    const client = this.#client
    const { ownership, nodes } = this.#heartbeats().clusterState
    const owner = nodes.find(({ name }) => name === ownership?.node)
    const isConnected = client?.state === 'owned'
    const isLinked = owner !== undefined && ownership?.closed === false && this.#linkedOwner === ownership.owner
    if (client === null || !isLinked || !client.isUnresponsive) this.#reachability.markReachable()
    else if (this.#reachability.isBroken(`${owner.name} ${owner.beat}`, isConnected, now)) {
      if (isConnected) client.reconnect()
      // Its callers are better off at another node. The try to connect goes on: it may only be slow.
      else client.markLost(new HeadraceError('not-ready', unreachableMessage(owner)), 'Requests cannot be forwarded to the owner.')
    }
  }

  /** Home names this opening. The last owner may stand still, and never say that it is none any more. */
  follow(owner: string | undefined): void {
    if (this.#linkedOwner !== null && this.#linkedOwner !== owner) this.#client?.reconnect()
  }

  get #isUnreachable(): boolean {
    return this.#client !== null && this.#client.state !== 'owned'
  }

  /** Why this node has not reached the owner for long; null when it has, or may still. */
  get unreachableReason(): string | null {
    if (!this.#isUnreachable || (this.#client?.state !== 'lost' && performance.now() - this.#reachedAt < unreachableMsMax)) return null
    const { clusterState, peerChallenge, lastError } = this.#heartbeats()
    if (lastError !== null) return `Home does not respond: ${errorMessage(lastError)}`
    const owner = clusterState.nodes.find(({ name }) => name === clusterState.ownership?.node)
    if (owner === undefined) return 'No node owns home.'
    if (!peerChallenge.isProven(owner))
      return `The node '${owner.name}', which owns home, has not proved that it uses this database. If this database is a copy that still replicates from the original, exclude Headrace's tables from the replication.`
    return unreachableMessage(owner)
  }
}

function unreachableMessage({ name, about }: NodeRow): string {
  return `This node cannot reach the node '${name}', which owns home, at ${about.host}:${about.port}. Check the network between the two nodes, and set the owner's linkHost and linkPort to an address that other nodes can reach.`
}
