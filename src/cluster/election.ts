/**
 * Who owns home next. These rules may be wrong about who lives: then home changes
 * its owner without need. They can do no harm, since whoever opens home shuts out
 * every owner before it.
 */
import type { Census, NodeRow } from '../home/cluster-contract.ts'
import type { Signs } from './failure-detector.ts'

/** An owner that gave no sign for so long is gone, in milliseconds. */
const goneMs = 2_000
/** The same when its session has ended. Its own node has this time to start its process anew: it knows what the process died of. */
const endedMs = 1_500
/** The same for a node that has just started, by the clock of the server, since it has timed nothing yet. */
const endedBeforeMs = 750
/** How long a node that was named has to take home, in milliseconds. */
const namedMs = 1_000
/** A node without a sign for so long is not handed home. */
const presentMs = 1_000

export interface Situation {
  /** The name of this node. */
  readonly self: string
  readonly census: Census
  readonly signs: Signs
  /** This node has not stood by yet. */
  readonly starting: boolean
  /** How long home has been left by its last owner, in milliseconds. */
  readonly leftMs: number
}

/** Whether this node is to open home now. */
export function mayTake({ self, census, signs, starting, leftMs }: Situation): boolean {
  const { ownership, nodes } = census
  // Its own process before this one has ended: this one knows what of, and the others hear this one. When it drains, it hands home over next.
  if (ownership?.node === self && !ownership.closed) return true
  const drains = nodes.find(({ name }) => name === self)?.draining === true
  if (drains && successorOf({ self, census, signs }) !== null) return false
  if (ownership === null) return true
  if (ownership.closed) return ownership.successor === null || ownership.successor === self || leftMs >= namedMs
  if (nodes.find(({ name }) => name === ownership.node)?.about.fit === false) return true
  const silentMs = signs.silentMs(ownership.node)
  if (silentMs >= goneMs) return true
  return ownership.ended && (silentMs >= endedMs || (starting && ownership.silentMs >= endedBeforeMs))
}

/** Whether the owner has been silent for so long that home may soon be free. */
export function isOwnerLate({ census: { ownership }, signs }: Pick<Situation, 'census' | 'signs'>): boolean {
  return ownership !== null && signs.silentMs(ownership.node) >= endedMs
}

/** The node that an owner hands home to: the newest that can serve it, since it may have the newest version of the app. Null when there is none. */
export function successorOf({ self, census, signs }: Pick<Situation, 'self' | 'census' | 'signs'>): string | null {
  const there = census.nodes.filter(
    ({ name, draining, about }) => name !== self && !draining && about.fit && signs.silentMs(name) < presentMs,
  )
  return there.sort((a, b) => b.joined - a.joined)[0]?.name ?? null
}

/** Whether this node should own home since it has commands that the owner does not know: it came later, so its app is the newer one. */
export function isNewer({ self, census }: Pick<Situation, 'self' | 'census'>): boolean {
  const find = (of: string | undefined): NodeRow | undefined => census.nodes.find(({ name }) => name === of)
  const [mine, owner] = [find(self), find(census.ownership?.node)]
  if (mine === undefined || owner === undefined || mine === owner || mine.draining || mine.joined < owner.joined) return false
  const known = new Set(owner.about.commands)
  return mine.about.commands.some((command) => !known.has(command))
}
