/**
 * Verifies that the nodes listed in home use this same database, and not a copy of it. A copy contains the node rows of
 * the original, and also the secret that authenticates links between nodes.
 *
 * Each process generates a random challenge, which no older copy can contain, and writes it into its row. In the same
 * row, the process echoes the challenges that it reads in the other rows. A node that echoes our challenge has both
 * read and written this database, and is called proven. The pre-shared key of a link is derived from the secret and the
 * challenges of both nodes. So a process that later listens at the same address does not have that key.
 *
 * Nodes of version 0.2.0 echo no challenges, and use the secret directly as the pre-shared key. Such a node is proven
 * when its heartbeats keep advancing, unless a logical replication subscription could have copied those heartbeats.
 */
import { createHmac, randomBytes } from 'node:crypto'
import type { ClusterState, NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import type { PeerCredentials } from './peers.ts'

/**
 * The length of a challenge, the random value that other nodes echo to prove that they use the same database. A
 * challenge is not secret. It only has to be unique.
 */
const challengeBytes = 6
/**
 * The number of heartbeats that prove that a 0.2.0 node uses this database. One heartbeat is not enough, because it
 * could come from restoring a newer copy over this database.
 */
const legacyHeartbeatsMin = 2
/**
 * The time within which a live node proves that it uses this database and not a copy, in milliseconds. The value covers
 * three heartbeats, and is less than the time that a balancer waits for the list of nodes.
 */
export const proofMsMax = 750
/** The identity that a node of version 0.2.0 presents when it connects. */
const legacyIdentity = 'headrace'

/** The observed state of one process of a node. */
interface PeerObservation {
  readonly since: number
  readonly lastHeartbeat: number
  /**
   * The number of heartbeats that this node has seen from the other node's process. A heartbeat does not count if
   * logical replication may have copied it from another database.
   */
  readonly heartbeatCount: number
}

const processKeyOf = ({ name, joined, about }: NodeRow): string => about.challenge ?? JSON.stringify([name, joined, about.host, about.port])

export class PeerChallenge {
  readonly #challenge = randomBytes(challengeBytes).toString('base64url')
  #clusterState: Pick<ClusterState, 'nodes' | 'secret'> = { nodes: [], secret: '' }
  #observations = new Map<string, PeerObservation>()
  #echoedChallenges: readonly string[] = []

  /**
   * This node's random token (its challenge), and the challenges that it has read from the other nodes. The node writes
   * them into its row in home. Echoing another node's challenge proves that both nodes use the same database.
   */
  get nodeInfoFields(): Pick<NodeInfo, 'challenge' | 'repeats'> {
    return { challenge: this.#challenge, repeats: this.#echoedChallenges }
  }

  /**
   * Records the current node rows from home. Returns true if another node has written a new random challenge. This node
   * should echo it promptly, because the other node is waiting for proof that both use the same database.
   */
  observe(clusterState: Pick<ClusterState, 'nodes' | 'secret' | 'isSubscriber'>): boolean {
    const observations = new Map<string, PeerObservation>()
    for (const node of clusterState.nodes) {
      const before = this.#observations.get(processKeyOf(node)) ?? { since: performance.now(), lastHeartbeat: node.beat, heartbeatCount: 0 }
      observations.set(processKeyOf(node), {
        since: before.since,
        lastHeartbeat: node.beat,
        heartbeatCount: clusterState.isSubscriber === true ? 0 : before.heartbeatCount + (node.beat > before.lastHeartbeat ? 1 : 0),
      })
    }
    const repeats = clusterState.nodes.flatMap(({ about: { challenge = this.#challenge } }) =>
      challenge === this.#challenge ? [] : [challenge],
    )
    const isNew = repeats.some((challenge) => !this.#observations.has(challenge))
    this.#clusterState = clusterState
    this.#observations = observations
    this.#echoedChallenges = repeats
    return isNew
  }

  isProven(node: NodeRow): boolean {
    const { challenge, repeats = [] } = node.about
    if (challenge !== undefined) return challenge === this.#challenge || repeats.includes(this.#challenge)
    const observation = this.#observations.get(processKeyOf(node))
    return observation !== undefined && observation.heartbeatCount >= legacyHeartbeatsMin
  }

  /** True if some node has not yet proved that it uses this database, and was first seen less than `proofMsMax` ago. */
  get hasPendingProof(): boolean {
    const since = performance.now() - proofMsMax
    return this.#clusterState.nodes.some(
      (node) => !this.isProven(node) && (this.#observations.get(processKeyOf(node))?.since ?? since) > since,
    )
  }

  /** Returns the credentials for a link to the given owner. Returns null until that owner has proved that it uses this database. */
  credentialsFor(owner: NodeRow): PeerCredentials | null {
    if (!this.isProven(owner)) return null
    const { challenge } = owner.about
    if (challenge === undefined) return { identity: legacyIdentity, psk: this.#homeKey }
    return { identity: this.#challenge, psk: this.#deriveKey(challenge, this.#challenge) }
  }

  /** Returns the TLS pre-shared key that a connecting node with this identity must have. Returns null if home lists no such node. */
  keyFor(identity: string): Buffer | null {
    const { nodes, secret } = this.#clusterState
    // The keys that authenticate links between nodes are derived from this secret. It is empty until home has had its first owner.
    if (secret === '') return null
    if (identity !== legacyIdentity) return this.#echoedChallenges.includes(identity) ? this.#deriveKey(this.#challenge, identity) : null
    return nodes.some((node) => node.about.challenge === undefined && this.isProven(node)) ? this.#homeKey : null
  }

  get #homeKey(): Buffer {
    return Buffer.from(this.#clusterState.secret, 'base64url')
  }

  #deriveKey(owner: string, standby: string): Buffer {
    return createHmac('sha256', this.#homeKey).update(`${owner} ${standby}`).digest()
  }
}
