/**
 * Estimates the cost of storing outcomes: disk space, memory, PostgreSQL's write-ahead log (WAL), and startup time.
 *
 * At a steady rate, the number of outcomes in home is the rate times the retention time (Little's law). Every other
 * figure is that number times a cost per outcome. The checks at startup, the owner's warnings, `headrace plan` and the
 * table in docs/operate/capacity.md all take their costs from this file. The estimates do not include the app's own
 * rows or the waiting commands.
 */
export const homeKinds = ['sqlite', 'postgres'] as const
export type HomeKind = (typeof homeKinds)[number]

/** For a small result, measured with `npm run bench -- day`. The rate of reading ids was measured from disk, not from a cache. */
export const outcomeCosts = {
  sqlite: { diskBytes: 330, retentionFactor: 1, idsReadPerSecond: 9e6 },
  postgres: { diskBytes: 380, retentionFactor: 1.25, idsReadPerSecond: 5e6, walBytes: 700, indexBytes: 41 },
} as const

/** `outcomeCosts` already includes a result of up to this many bytes of JSON. */
export const smallResultBytes = 40
/** The owner's memory per stored id: in normal operation, and briefly while it reads the ids at startup. */
export const idBytes = 6
export const idBytesAtStart = 10
/** All processes of a node without outcomes. A node uses 270 MiB at 1,000 commands per second, and more at its maximum rate. */
const emptyNodeBytes = 384 * 1024 ** 2

/** The number of commands per second that the default options can sustain around the clock. */
export const defaultPerSecond = 1_000
export const outcomesWarnShare = 0.8
/** The recommended `outcomesMax` is this multiple of the expected number of outcomes. */
const outcomesMaxFactor = 1.5

/** PostgreSQL retains the WAL of about two checkpoint intervals. Its defaults are five minutes, and 1 GiB of WAL. */
const walRetentionSeconds = 2 * 300
const walStepBytes = 1024 ** 3

export interface WriteLoad {
  readonly home: HomeKind
  readonly perSecond: number
  readonly retentionMs: number
  /** The size of a command's result as JSON. By default, the result is assumed to fit into `smallResultBytes`. */
  readonly resultBytes?: number
}

export interface Capacity {
  /** The maximum number of outcomes that are stored at the same time. */
  readonly outcomes: number
  readonly diskBytes: number
  /** The memory of the owner's node: in normal operation, and while it reads the ids at startup. */
  readonly memoryBytes: number
  readonly startMemoryBytes: number
  /** The time to read the ids. On SQLite, startup waits for it. On PostgreSQL, commands are applied in the meantime. */
  readonly startMs: number
  /** Null for a SQLite file, whose WAL does not grow with the command rate. */
  readonly server: {
    readonly walBytesPerSecond: number
    readonly walBytesPerDay: number
    /** A value for `max_wal_size` that is large enough not to force an early checkpoint. */
    readonly maxWalBytes: number
    /** The size of the newest segment of the outcome index. The server should have enough memory to cache it. */
    readonly cacheBytes: number
  } | null
}

/** The most outcomes in the newest segment of PostgreSQL's index (see `home/postgres/table-rotation.ts`). */
const segmentOutcomesOf = (outcomes: number): number => Math.min(outcomes, Math.max(2 ** 20, Math.ceil(outcomes / 32)))

/** Returns the longest time for which an outcome stays stored. */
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

export const idsThatFit = (memoryBytes: number): number => Math.max(0, memoryBytes - emptyNodeBytes) / idBytesAtStart

/** Leaves headroom above the given number, and rounds up to two significant digits. */
export function outcomesMaxFor(outcomes: number): number {
  const wanted = Math.ceil(outcomes * outcomesMaxFactor)
  const step = 10 ** Math.max(0, Math.floor(Math.log10(wanted)) - 1)
  return Math.ceil(wanted / step) * step
}
