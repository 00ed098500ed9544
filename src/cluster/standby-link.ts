/**
 * The link from a standby to the node that owns home. The link connects to the node that home lists as the owner, once
 * that node has proved that it uses this database.
 */
import type { NodeRow } from '../home/cluster-contract.ts'
import { LinkClient } from '../link/client.ts'
import { unavailableMsMax } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import type { HeartbeatLoop } from './heartbeat-loop.ts'
import { waitingMax, waitingUnitsMax } from './pending-command.ts'
import { connectToPeer } from './peers.ts'
import { OwnerReachability } from './owner-reachability.ts'

/** After this time the node reports that it is not ready. A dead owner would have been replaced by then. */
const unreachableMsMax = 5_000

export interface PendingQueue {
  readonly size: number
  /** True if a command with this name must be held back, for example because earlier commands are. */
  mustWait(command: string): boolean
  /** Called when a new owner is available. */
  resend(): void
}

export class StandbyLink {
  readonly #self: string
  readonly #pending: PendingQueue
  readonly #heartbeats: () => HeartbeatLoop
  readonly #reachability = new OwnerReachability()
  #client: LinkClient | null = null
  /** An owner's id changes each time that a node opens home. */
  #linkedOwner: string | null = null
  /** The id of the owner to which the link's unanswered commands were sent. */
  #sentTo: string | null = null
  /** The last time at which the owner was reachable, or at which this node needed no connection to the owner. */
  #reachedAt = performance.now()

  constructor(self: string, pending: PendingQueue, heartbeats: () => HeartbeatLoop) {
    this.#self = self
    this.#pending = pending
    this.#heartbeats = heartbeats
  }

  /** Null while the link is closed. */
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

  /** Closes the link and refuses the commands that wait in it. The link can be opened again. */
  close(reason?: HeadraceError): void {
    this.#client?.close(reason)
    this.#client = null
  }

  /**
   * The new owner's version of the app may not define a command that the previous owner left unanswered. Such a command
   * returns to the queue of unsent commands, so that later commands cannot overtake it.
   */
  #switchOwner(owner: string): void {
    this.#sentTo = owner
    this.#reachability.markReachable()
    this.#client?.returnCommands((command) => this.#pending.mustWait(command))
    this.#pending.resend()
  }

  /** If the connection is broken, reconnects or refuses the waiting requests. */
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
      // Refuse the waiting requests, so that their callers can try another node. The connection attempt continues, because it may
      // only be slow.
      else client.markLost(new HeadraceError('not-ready', unreachableMessage(owner)), 'Requests cannot be forwarded to the owner.')
    }
  }

  /**
   * Reconnects if home lists another owner. The previous owner may be paused, and may never report that it has lost
   * ownership.
   */
  follow(owner: string | undefined): void {
    if (this.#linkedOwner !== null && this.#linkedOwner !== owner) this.#client?.reconnect()
  }

  get #isUnreachable(): boolean {
    return this.#client !== null && this.#client.state !== 'owned'
  }

  /** Null if the owner is reachable, or if it is too early to give up. */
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
