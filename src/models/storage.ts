/**
 * The room that remembered outcomes take: disk, memory, the log of PostgreSQL, and the time of a start.
 *
 * At a steady rate, home holds rate × life outcomes (Little's law), and everything else
 * is that number times a cost. The start, the warnings of an owner, `headrace plan` and
 * the table in docs/operate/capacity.md all take their costs from here. The rows of the app,
 * and what waits, come on top.
 */
export const homeKinds = ['sqlite', 'postgres'] as const
export type HomeKind = (typeof homeKinds)[number]

/** Of one outcome with a small result, by `npm run bench -- day`. The ids are read from a disk, not from a cache. */
export const outcomeCosts = {
  sqlite: { diskBytes: 330, retentionFactor: 1, idsReadPerSecond: 9e6 },
  postgres: { diskBytes: 380, retentionFactor: 1.25, idsReadPerSecond: 5e6, walBytes: 700, indexBytes: 41 },
} as const

/** A result up to this size, as JSON, is in those costs. */
export const smallResultBytes = 40
/** Memory of the owner for an id, and for a moment while it reads them. */
export const idBytes = 6
export const idBytesAtStart = 10
/** Memory of the processes of a node that remembers nothing: 270 MiB at 1,000 commands a second, and more at its limit. */
const emptyNodeBytes = 384 * 1024 ** 2

/** Commands a second that the default options carry around the clock. */
export const defaultPerSecond = 1_000
/** From this share of `outcomesMax` on, an owner warns. */
export const outcomesWarnShare = 0.8
/** `outcomesMax` is advised at so many times the outcomes of the rate. */
const outcomesMaxFactor = 1.5

/** PostgreSQL keeps the log of about two checkpoints, and by default makes one each five minutes and allows a GiB. */
const walRetentionSeconds = 2 * 300
const walStepBytes = 1024 ** 3

export interface WriteLoad {
  readonly home: HomeKind
  readonly perSecond: number
  readonly retentionMs: number
  /** Default: a small result. */
  readonly resultBytes?: number
}

export interface Capacity {
  /** Remembered at once, at most. */
  readonly outcomes: number
  readonly diskBytes: number
  /** Of a node that owns home, and its peak while it reads the ids. */
  readonly memoryBytes: number
  readonly startMemoryBytes: number
  /** Time to read the ids. On SQLite the start waits for it; on PostgreSQL commands go on. */
  readonly startMs: number
  /** Null for a file, whose log does not grow with the rate. */
  readonly server: {
    readonly walBytesPerSecond: number
    readonly walBytesPerDay: number
    /** A `max_wal_size` that forces no checkpoint before its time. */
    readonly maxWalBytes: number
    /** The segment of the index of outcomes that is written to, which the server should be able to cache. */
    readonly cacheBytes: number
  } | null
}

/** Of the newest segment of the index in PostgreSQL at most (`home/postgres/table-rotation.ts`). */
const segmentOutcomesOf = (outcomes: number): number => Math.min(outcomes, Math.max(2 ** 20, Math.ceil(outcomes / 32)))

/** For how long an outcome is remembered at most, in milliseconds. */
export const effectiveRetentionMs = (home: HomeKind, retentionMs: number): number => retentionMs * outcomeCosts[home].retentionFactor

export function capacityFor({ home, perSecond, retentionMs, resultBytes = 0 }: WriteLoad): Capacity {
  const outcomes = Math.ceil((perSecond * effectiveRetentionMs(home, retentionMs)) / 1_000)
  const extraBytes = Math.max(0, resultBytes - smallResultBytes)
  const walBytesPerSecond = perSecond * (outcomeCosts.postgres.walBytes + extraBytes)
  const server = {
    walBytesPerSecond,
    walBytesPerDay: walBytesPerSecond * 86_400,
    maxWalBytes: Math.ceil((walBytesPerSecond * walRetentionSeconds) / walStepBytes) * walStepBytes,
    cacheBytes: segmentOutcomesOf(outcomes) * outcomeCosts.postgres.indexBytes,
  }
  return {
    outcomes,
    diskBytes: outcomes * (outcomeCosts[home].diskBytes + extraBytes),
    memoryBytes: emptyNodeBytes + outcomes * idBytes,
    startMemoryBytes: emptyNodeBytes + outcomes * idBytesAtStart,
    startMs: (outcomes * 1_000) / outcomeCosts[home].idsReadPerSecond,
    server: home === 'postgres' ? server : null,
  }
}

/** The ids that a node with this memory can start with. */
export const idsThatFit = (memoryBytes: number): number => Math.max(0, memoryBytes - emptyNodeBytes) / idBytesAtStart

/** An `outcomesMax` that leaves room above so many outcomes, with two digits that are not 0. */
export function outcomesMaxFor(outcomes: number): number {
  const wanted = Math.ceil(outcomes * outcomesMaxFactor)
  const step = 10 ** Math.max(0, Math.floor(Math.log10(wanted)) - 1)
  return Math.ceil(wanted / step) * step
}
