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
import type { Census, NodeAbout, NodeRow } from '../home/cluster-contract.ts'
import type { Pass } from './peers.ts'

/** A challenge is no secret: it must only differ from all others. */
const challengeBytes = 6
/** Signs that prove a node of 0.2.0. One could come with a newer copy that is restored over this one. */
const signsMin = 2
/** A node that lives is proven within this time, in milliseconds: three signs of life, and less than a balancer waits for the list. */
export const provenMsMax = 750
/** What a node of 0.2.0 calls itself when it connects. */
const unnamed = 'headrace'

/** Of one process of a node. */
interface Seen {
  readonly since: number
  readonly beat: number
  /** Those that no subscription can have brought. */
  readonly signs: number
}

const processOf = ({ name, joined, about }: NodeRow): string => about.challenge ?? JSON.stringify([name, joined, about.host, about.port])

export class Proofs {
  readonly #challenge = randomBytes(challengeBytes).toString('base64url')
  #census: Pick<Census, 'nodes' | 'secret'> = { nodes: [], secret: '' }
  #seen = new Map<string, Seen>()
  #repeats: readonly string[] = []

  /** For the row of this node. */
  get told(): Pick<NodeAbout, 'challenge' | 'repeats'> {
    return { challenge: this.#challenge, repeats: this.#repeats }
  }

  /** True when there is a new challenge: its node waits until this one repeats it. */
  hear(census: Pick<Census, 'nodes' | 'secret' | 'isSubscriber'>): boolean {
    const seen = new Map<string, Seen>()
    for (const node of census.nodes) {
      const before = this.#seen.get(processOf(node)) ?? { since: performance.now(), beat: node.beat, signs: 0 }
      seen.set(processOf(node), {
        since: before.since,
        beat: node.beat,
        signs: census.isSubscriber === true ? 0 : before.signs + (node.beat > before.beat ? 1 : 0),
      })
    }
    const repeats = census.nodes.flatMap(({ about: { challenge = this.#challenge } }) => (challenge === this.#challenge ? [] : [challenge]))
    const isNew = repeats.some((challenge) => !this.#seen.has(challenge))
    this.#census = census
    this.#seen = seen
    this.#repeats = repeats
    return isNew
  }

  isProven(node: NodeRow): boolean {
    const { challenge, repeats = [] } = node.about
    if (challenge !== undefined) return challenge === this.#challenge || repeats.includes(this.#challenge)
    const seen = this.#seen.get(processOf(node))
    return seen !== undefined && seen.signs >= signsMin
  }

  /** Whether a node is not proven yet, and has not had its time. */
  get isAwaited(): boolean {
    const since = performance.now() - provenMsMax
    return this.#census.nodes.some((node) => !this.isProven(node) && (this.#seen.get(processOf(node))?.since ?? since) > since)
  }

  /** What opens the link to this owner; null while it is not proven. */
  passTo(owner: NodeRow): Pass | null {
    if (!this.isProven(owner)) return null
    const { challenge } = owner.about
    if (challenge === undefined) return { identity: unnamed, psk: this.#homeKey }
    return { identity: this.#challenge, psk: this.#keyOf(challenge, this.#challenge) }
  }

  /** The key that a node must have which connects to this one; null when this database has no such node. */
  keyFor(identity: string): Buffer | null {
    const { nodes, secret } = this.#census
    // Nobody has owned home yet.
    if (secret === '') return null
    if (identity !== unnamed) return this.#repeats.includes(identity) ? this.#keyOf(this.#challenge, identity) : null
    return nodes.some((node) => node.about.challenge === undefined && this.isProven(node)) ? this.#homeKey : null
  }

  get #homeKey(): Buffer {
    return Buffer.from(this.#census.secret, 'base64url')
  }

  #keyOf(owner: string, standby: string): Buffer {
    return createHmac('sha256', this.#homeKey).update(`${owner} ${standby}`).digest()
  }
}
