/**
 * Verifies that the nodes listed in home use this same database, and not a copy of it. A copy contains the node rows of
 * the original, and also the secret that authenticates links between nodes.
 *
 * Each process generates a random *challenge*, which no older copy can contain, and writes it into its row. In the same
 * row, the process echoes the challenges that it reads in the other rows. A node that echoes our challenge has both
 * read and written this database, and is *proven*. The pre-shared key of a link is derived from the secret and the
 * challenges of both nodes. So a process that later listens at the same address does not have that key.
 *
 * Nodes of version 0.2.0 echo no challenges, and use the secret directly as the pre-shared key. Such a node is proven
 * when its heartbeats keep advancing, unless a logical replication subscription could have copied those heartbeats.
 */
import { createHmac, randomBytes } from 'node:crypto'
import type { ClusterState, NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import type { PeerCredentials } from './peers.ts'

/** A challenge is not secret. It only has to be unique. */
const challengeBytes = 6
/** One heartbeat does not prove a 0.2.0 node, because it could come from restoring a newer copy over this database. */
const legacyHeartbeatsMin = 2
/**
 * A live node is proven within this time. It covers three heartbeats, and is less than a balancer waits for the list of
 * nodes.
 */
export const proofMsMax = 750
/** The identity that a node of version 0.2.0 presents when it connects. */
const legacyIdentity = 'headrace'

interface PeerObservation {
  readonly since: number
  readonly lastHeartbeat: number
  /** A heartbeat does not count if logical replication may have copied it from another database. */
  readonly heartbeatCount: number
}

const processKeyOf = ({ name, joined, about }: NodeRow): string => about.challenge ?? JSON.stringify([name, joined, about.host, about.port])

export class PeerChallenge {
  readonly #challenge = randomBytes(challengeBytes).toString('base64url')
  #clusterState: Pick<ClusterState, 'nodes' | 'secret'> = { nodes: [], secret: '' }
  #observations = new Map<string, PeerObservation>()
  #echoedChallenges: readonly string[] = []

  get nodeInfoFields(): Pick<NodeInfo, 'challenge' | 'repeats'> {
    return { challenge: this.#challenge, repeats: this.#echoedChallenges }
  }

  /** Returns true if another node has written a new challenge. That node waits for the echo, so send it promptly. */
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

  /** True if an unproven node was first seen less than `proofMsMax` ago. */
  get hasPendingProof(): boolean {
    const since = performance.now() - proofMsMax
    return this.#clusterState.nodes.some(
      (node) => !this.isProven(node) && (this.#observations.get(processKeyOf(node))?.since ?? since) > since,
    )
  }

  /** Returns null until the owner is proven. */
  credentialsFor(owner: NodeRow): PeerCredentials | null {
    if (!this.isProven(owner)) return null
    const { challenge } = owner.about
    if (challenge === undefined) return { identity: legacyIdentity, psk: this.#homeKey }
    return { identity: this.#challenge, psk: this.#deriveKey(challenge, this.#challenge) }
  }

  /** Returns the key that a connecting node with this identity must have, or null if home lists no such node. */
  keyFor(identity: string): Buffer | null {
    const { nodes, secret } = this.#clusterState
    // The secret is empty until home has had its first owner.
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
