/**
 * What an owner can run out of. A row of `roomLimits` is all that a limit needs to get
 * its gauges, its alert, its line in the log and its finding in the doctor.
 */
import type { Limits } from '../../app/options.ts'
import type { HomeSpace } from '../../home/contract.ts'
import { idBytes, idBytesAtStart, outcomesWarnShare } from '../../models/storage.ts'
import { formatBytes } from '../../std/text/format.ts'
import type { Load } from '../admission/admission-control.ts'

/** How things stand. */
export interface Standing {
  readonly limits: Limits
  readonly load: Load
  /** Null for a home on a server. */
  readonly space: HomeSpace | null
  /** What one more outcome takes of the disk, in bytes. */
  readonly outcomeBytes: number
  /** By how much home has grown in a millisecond beside its outcomes, over the last day: the rows of the app do not expire. */
  readonly lastingBytesPerMs: number
  readonly memory: { readonly usedBytes: number; readonly bytes: number }
}

export interface Use {
  readonly used: number
  readonly max: number
  /** From this much on it is a trouble. */
  readonly warnsFrom: number
  /** The remembered outcomes at which it is used up, where they use it. */
  readonly outcomesAtMax?: number
  /** When it is used up even if no outcome is added, in milliseconds. */
  readonly reachedInMs?: number
}

export interface RoomLimit {
  /** The option, or the part of the machine: the label of its gauges. */
  readonly name: string
  /** Of its finding. */
  readonly check: string
  /** Default: a plain number. */
  readonly shown?: (amount: number) => string
  /** What happens when it is used up. Default: commands are refused. */
  readonly atMax?: string
  readonly remedy: string
  /** Null where it does not apply. */
  use(standing: Standing): Use | null
}

/** What waits has no forecast, and is near 0 while all is well. */
const backlog = (used: number, max: number): Use => ({ used, max, warnsFrom: max / 2 })

const memoryWarnShare = 0.8
/** A large disk that is nearly full of other things may have plenty for a small home. */
const diskWarnShare = 0.9
const logBytes = 1024 ** 3
const plentyBytes = (homeBytes: number): number => Math.max(2 * 1024 ** 3, homeBytes / 4)

export const roomLimits: readonly RoomLimit[] = [
  {
    name: 'outcomesMax',
    check: 'room-outcomes',
    remedy:
      'Raise outcomesMax (--outcomes-max) and restart the app. Or lower outcomeRetentionMs, but a retry that arrives later than that is applied twice. `headrace plan --rate N` prints the disk space and memory that you need.',
    use: ({ load, limits: { outcomesMax: max } }) => ({ used: load.outcomes, max, warnsFrom: max * outcomesWarnShare, outcomesAtMax: max }),
  },
  {
    name: 'waitingCommandsMax',
    check: 'room-commands',
    remedy: 'Look for blocked keys, or for another cause of delayed writes. If the backlog is intended, raise waitingCommandsMax.',
    use: ({ load, limits }) => backlog(load.inHome + load.inQueue, limits.waitingCommandsMax),
  },
  {
    name: 'waitingBytesMax',
    check: 'room-bytes',
    shown: formatBytes,
    remedy: 'Look for blocked keys, or for another cause of delayed writes. If the backlog is intended, raise waitingBytesMax.',
    use: ({ load, limits }) => backlog(load.bytesInHome, limits.waitingBytesMax),
  },
  {
    name: 'eventsMax',
    check: 'room-events',
    remedy: 'Check the event queue and its consumers, or raise eventsMax.',
    use: ({ load, limits }) => backlog(load.events, limits.eventsMax),
  },
  {
    name: 'deadEventsMax',
    check: 'room-dead-events',
    remedy: 'Remove the cause (headrace dlq ls --events), then redrive or drop the events; or raise deadEventsMax.',
    use: ({ load }) => backlog(load.deadEvents, load.deadEventsMax),
  },
  {
    name: 'deadLettersMax',
    check: 'room-letters',
    atMax: 'a command that adds a dead letter causes further commands of that name to be refused',
    remedy: 'Remove the cause (headrace dlq ls), then redrive or drop the dead letters; or raise deadLettersMax.',
    use: ({ load }) => backlog(load.dead, load.deadLettersMax),
  },
  {
    name: 'disk',
    check: 'room-disk',
    shown: formatBytes,
    remedy: "Free space on home's disk, or lower outcomeRetentionMs. Do not delete any database file.",
    use({ space, load, outcomeBytes, lastingBytesPerMs }) {
      if (space === null) return null
      const max = space.usedBytes + space.leftBytes
      const warnsFrom = Math.max(max * diskWarnShare, max - plentyBytes(space.homeBytes))
      // Logs and other files cannot use the free pages of home.
      const freeBytes = space.leftBytes - space.reusableBytes
      const leftBytes = freeBytes < Math.min(logBytes, max - warnsFrom) ? freeBytes : space.leftBytes
      const lasting = lastingBytesPerMs > 0 && { reachedInMs: leftBytes / lastingBytesPerMs }
      return { used: max - leftBytes, max, warnsFrom, outcomesAtMax: load.outcomes + leftBytes / outcomeBytes, ...lasting }
    },
  },
  {
    name: 'memory',
    check: 'room-memory',
    shown: formatBytes,
    atMax: 'the owner may be killed, or fail to start again',
    remedy: 'Give the node more memory, or lower outcomeRetentionMs.',
    use: ({ memory: { usedBytes, bytes }, load }) => ({
      used: usedBytes,
      max: bytes,
      warnsFrom: bytes * memoryWarnShare,
      // The next start must fit, too.
      outcomesAtMax: (bytes - usedBytes + load.outcomes * idBytes) / idBytesAtStart,
    }),
  },
]
