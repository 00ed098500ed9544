/** The link of a standby to the node that owns home. It follows the owner that home names, once that is proven to use this database. */
import type { NodeRow } from '../home/cluster-contract.ts'
import { LinkClient } from '../link/client.ts'
import { awayMsMax } from '../link/contract.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import type { Beats } from './heartbeat-loop.ts'
import { waitingMax, waitingUnitsMax } from './pending-command.ts'
import { connectToPeer } from './peers.ts'
import { Reach } from './owner-reachability.ts'

/** A node that has not reached the owner for so long wants no new requests, in milliseconds: by then there would be another owner. */
const unreachedMsMax = 5_000

/** Commands of this node that it sends to no owner now. */
export interface Kept {
  readonly size: number
  /** Whether a command has to wait here, perhaps behind others. */
  holds(command: string): boolean
  /** There is somebody new to send them to. */
  release(): void
}

export class StandbyLink {
  readonly #self: string
  readonly #kept: Kept
  readonly #beats: () => Beats
  readonly #reach = new Reach()
  #client: LinkClient | null = null
  /** The opening of home whose owner the link leads to. */
  #linked: string | null = null
  /** The opening of home whose owner was sent what waits in the link. */
  #sentTo: string | null = null
  /** When the owner was reached last, or had not to be. */
  #reachedAt = performance.now()

  /** `self` is the name of this node. */
  constructor(self: string, kept: Kept, beats: () => Beats) {
    this.#self = self
    this.#kept = kept
    this.#beats = beats
  }

  /** Null unless it is open. */
  get client(): LinkClient | null {
    return this.#client
  }

  open(): void {
    this.#client ??= new LinkClient({
      connect: () => {
        const { census, proofs } = this.#beats()
        const { ownership, nodes } = census
        const owner = nodes.find(({ name }) => name === ownership?.node)
        this.#linked = null
        if (owner === undefined || ownership?.closed !== false || owner.name === this.#self) return null
        const pass = proofs.passTo(owner)
        if (pass === null) return null
        this.#linked = ownership.owner
        if (this.#sentTo !== ownership.owner) this.#sendTo(ownership.owner)
        const heard = (): void => this.#reach.heard()
        return connectToPeer(owner.about, pass).on('secureConnect', heard).on('data', heard)
      },
      awayMsMax,
      waitingMax,
      waitingUnitsMax,
      expected: true,
      asksWhenIdle: true,
      gone: () => this.#beats().look(),
    })
  }

  /** Refuses what waits in the link. It can be opened again. */
  close(reason?: HeadraceError): void {
    this.#client?.close(reason)
    this.#client = null
  }

  /** Another owner may not know a command that the last one has not answered: then later ones must not pass it. */
  #sendTo(owner: string): void {
    this.#sentTo = owner
    this.#reach.heard()
    this.#client?.giveBack((command) => this.#kept.holds(command))
    this.#kept.release()
  }

  /** Notes whether the owner is reached now. */
  look(): void {
    const now = performance.now()
    if (!this.#isUnreached) this.#reachedAt = now
    const client = this.#client
    const { ownership, nodes } = this.#beats().census
    const owner = nodes.find(({ name }) => name === ownership?.node)
    const isConnected = client?.state === 'owned'
    const isLinked = owner !== undefined && ownership?.closed === false && this.#linked === ownership.owner
    if (client === null || !isLinked || !client.isUnanswered) this.#reach.heard()
    else if (this.#reach.isBroken(`${owner.name} ${owner.beat}`, isConnected, now)) {
      if (isConnected) client.leave()
      // Its callers are better off at another node. The try to connect goes on: it may only be slow.
      else client.lose(new HeadraceError('not-ready', unreached(owner)), 'Requests cannot be forwarded to the owner.')
    }
  }

  /** Home names this opening. The last owner may stand still, and never say that it is none any more. */
  follow(owner: string | undefined): void {
    if (this.#linked !== null && this.#linked !== owner) this.#client?.leave()
  }

  get #isUnreached(): boolean {
    return this.#client !== null && this.#client.state !== 'owned'
  }

  /** Why this node has not reached the owner for long; null when it has, or may still. */
  get trouble(): string | null {
    if (!this.#isUnreached || (this.#client?.state !== 'lost' && performance.now() - this.#reachedAt < unreachedMsMax)) return null
    const { census, proofs, trouble } = this.#beats()
    if (trouble !== null) return `Home does not respond: ${errorMessage(trouble)}`
    const owner = census.nodes.find(({ name }) => name === census.ownership?.node)
    if (owner === undefined) return 'No node owns home.'
    if (!proofs.isProven(owner))
      return `The node '${owner.name}', which owns home, has not proved that it uses this database. If this database is a copy that still replicates from the original, exclude Headrace's tables from the replication.`
    return unreached(owner)
  }
}

function unreached({ name, about }: NodeRow): string {
  return `This node cannot reach the node '${name}', which owns home, at ${about.host}:${about.port}. Check the network between the two nodes, and set the owner's linkHost and linkPort to an address that other nodes can reach.`
}
