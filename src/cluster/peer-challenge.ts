/**
 * Verifies that the nodes listed in home use this same database, and not a copy of it. A copy contains the node rows of
 * the original, and also the secret that authenticates links between nodes.
 *
 * Each process generates a random *challenge*, which no older copy can contain, and writes it into its row. In the same
 * row, the process echoes the challenges that it reads in the other rows. A node that echoes our challenge has both
 * read and written this database, and is *proven*. The pre-shared key of a link is derived from the secret and the
 * challenges of both nodes. So a process that later listens at the same address does not have that key.
 */
import { createHmac, randomBytes } from 'node:crypto'
import type { ClusterState, NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import type { PeerCredentials } from './peers.ts'

/** A challenge is not secret. It only has to be unique. */
const challengeBytes = 6
/**
 * A live node is proven within this time. It covers three heartbeats, and is less than a balancer waits for the list of
 * nodes.
 */
export const proofMsMax = 750

export class PeerChallenge {
  readonly #challenge = randomBytes(challengeBytes).toString('base64url')
  #clusterState: Pick<ClusterState, 'nodes' | 'secret'> = { nodes: [], secret: '' }
  /** The challenges of the other nodes, each with the time at which this node first read it. */
  #echoedSince = new Map<string, number>()

  get nodeInfoFields(): Pick<NodeInfo, 'challenge' | 'repeats'> {
    return { challenge: this.#challenge, repeats: [...this.#echoedSince.keys()] }
  }

  /** Returns true if another node has written a new challenge. That node waits for the echo, so send it promptly. */
  observe(clusterState: Pick<ClusterState, 'nodes' | 'secret'>): boolean {
    const before = this.#echoedSince
    const challenges = clusterState.nodes.map(({ about }) => about.challenge).filter((challenge) => challenge !== this.#challenge)
    this.#clusterState = clusterState
    this.#echoedSince = new Map(challenges.map((challenge) => [challenge, before.get(challenge) ?? performance.now()]))
    return challenges.some((challenge) => !before.has(challenge))
  }

  isProven({ about }: NodeRow): boolean {
    return about.challenge === this.#challenge || about.repeats.includes(this.#challenge)
  }

  /** True if an unproven node was first seen less than `proofMsMax` ago. */
  get hasPendingProof(): boolean {
    const since = performance.now() - proofMsMax
    return this.#clusterState.nodes.some((node) => !this.isProven(node) && (this.#echoedSince.get(node.about.challenge) ?? since) > since)
  }

  /** Returns null until the owner is proven. */
  credentialsFor(owner: NodeRow): PeerCredentials | null {
    if (!this.isProven(owner)) return null
    return { identity: this.#challenge, psk: this.#deriveKey(owner.about.challenge, this.#challenge) }
  }

  /** Returns the key that a connecting node with this identity must have, or null if home lists no such node. */
  keyFor(identity: string): Buffer | null {
    // The secret is empty until home has had its first owner.
    if (this.#clusterState.secret === '' || !this.#echoedSince.has(identity)) return null
    return this.#deriveKey(this.#challenge, identity)
  }

  #deriveKey(owner: string, standby: string): Buffer {
    return createHmac('sha256', Buffer.from(this.#clusterState.secret, 'base64url')).update(`${owner} ${standby}`).digest()
  }
}
