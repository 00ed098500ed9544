/**
 * Which of the nodes that home lists use this very database. A copy of a database
 * has the rows of the original's nodes, and the key of their links.
 *
 * Each process makes up a challenge, which no older copy can have, and writes it
 * into its row. In the same row it repeats the challenges that it reads in the
 * others. A node that repeats ours has read this database, and written to it. The
 * key of a link is made of both challenges, so whoever listens at the address of
 * that node later does not have it.
 *
 * Nodes of 0.2.0 repeat nothing, and their key is that of home as it is. They are
 * proven by signs of life that go on, unless a subscription may have brought those.
 */
import { createHmac, randomBytes } from 'node:crypto'
import type { ClusterState, NodeInfo, NodeRow } from '../home/cluster-contract.ts'
import type { PeerCredentials } from './peers.ts'

/** A challenge is no secret: it must only differ from all others. */
const challengeBytes = 6
/** Signs that prove a node of 0.2.0. One could come with a newer copy that is restored over this one. */
const legacyHeartbeatsMin = 2
/** A node that lives is proven within this time, in milliseconds: three signs of life, and less than a balancer waits for the list. */
export const proofMsMax = 750
/** What a node of 0.2.0 calls itself when it connects. */
const legacyIdentity = 'headrace'

/** Of one process of a node. */
interface PeerObservation {
  readonly since: number
  readonly lastHeartbeat: number
  /** Those that no subscription can have brought. */
  readonly heartbeatCount: number
}

const processKeyOf = ({ name, joined, about }: NodeRow): string => about.challenge ?? JSON.stringify([name, joined, about.host, about.port])

export class PeerChallenge {
  readonly #challenge = randomBytes(challengeBytes).toString('base64url')
  #clusterState: Pick<ClusterState, 'nodes' | 'secret'> = { nodes: [], secret: '' }
  #observations = new Map<string, PeerObservation>()
  #echoedChallenges: readonly string[] = []

  /** For the row of this node. */
  get nodeInfoFields(): Pick<NodeInfo, 'challenge' | 'repeats'> {
    return { challenge: this.#challenge, repeats: this.#echoedChallenges }
  }

  /** True when there is a new challenge: its node waits until this one repeats it. */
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

  /** Whether a node is not proven yet, and has not had its time. */
  get hasPendingProof(): boolean {
    const since = performance.now() - proofMsMax
    return this.#clusterState.nodes.some(
      (node) => !this.isProven(node) && (this.#observations.get(processKeyOf(node))?.since ?? since) > since,
    )
  }

  /** What opens the link to this owner; null while it is not proven. */
  credentialsFor(owner: NodeRow): PeerCredentials | null {
    if (!this.isProven(owner)) return null
    const { challenge } = owner.about
    if (challenge === undefined) return { identity: legacyIdentity, psk: this.#homeKey }
    return { identity: this.#challenge, psk: this.#deriveKey(challenge, this.#challenge) }
  }

  /** The key that a node must have which connects to this one; null when this database has no such node. */
  keyFor(identity: string): Buffer | null {
    const { nodes, secret } = this.#clusterState
    // Nobody has owned home yet.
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
