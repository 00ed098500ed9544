/**
 * What an owner can run out of. A row of `capacityLimits` is all that a limit needs to get
 * its gauges, its alert, its line in the log and its finding in the doctor.
 */
import type { Limits } from '../../app/options.ts'
import type { HomeSpace } from '../../home/contract.ts'
import { idBytes, idBytesAtStart, outcomesWarnShare } from '../../models/storage.ts'
import { formatBytes } from '../../std/text/format.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'

/** How things stand. */
export interface CapacitySnapshot {
  readonly limits: Limits
  readonly admission: AdmissionControl
  /** Null for a home on a server. */
  readonly space: HomeSpace | null
  /** What one more outcome takes of the disk, in bytes. */
  readonly outcomeBytes: number
  /** By how much home has grown in a millisecond beside its outcomes, over the last day: the rows of the app do not expire. */
  readonly permanentBytesPerMs: number
  readonly memory: { readonly usedBytes: number; readonly bytes: number }
}

export interface Usage {
  readonly used: number
  readonly max: number
  /** From this much on it is a trouble. */
  readonly warnsFrom: number
  /** The remembered outcomes at which it is used up, where they use it. */
  readonly outcomesAtMax?: number
  /** When it is used up even if no outcome is added, in milliseconds. */
  readonly reachedInMs?: number
}

export interface CapacityLimit {
  /** The option, or the part of the machine: the label of its gauges. */
  readonly name: string
  /** Of its finding. */
  readonly check: string
  /** Default: a plain number. */
  readonly format?: (amount: number) => string
  /** What happens when it is used up. Default: commands are refused. */
  readonly atMax?: string
  readonly remedy: string
  /** Null where it does not apply. */
  measure(snapshot: CapacitySnapshot): Usage | null
}

/** What waits has no forecast, and is near 0 while all is well. */
const backlogUsage = (used: number, max: number): Usage => ({ used, max, warnsFrom: max / 2 })

const memoryWarnShare = 0.8
/** A large disk that is nearly full of other things may have plenty for a small home. */
const diskWarnShare = 0.9
const logBytes = 1024 ** 3
const plentyBytes = (homeBytes: number): number => Math.max(2 * 1024 ** 3, homeBytes / 4)

export const capacityLimits: readonly CapacityLimit[] = [
  {
    name: 'outcomesMax',
    check: 'room-outcomes',
    remedy:
      'Raise outcomesMax (--outcomes-max) and restart the app. Or lower outcomeRetentionMs, but a retry that arrives later than that is applied twice. `headrace plan --rate N` prints the disk space and memory that you need.',
    measure: ({ admission, limits: { outcomesMax: max } }) => ({
      used: admission.outcomes,
      max,
      warnsFrom: max * outcomesWarnShare,
      outcomesAtMax: max,
    }),
  },
  {
    name: 'waitingCommandsMax',
    check: 'room-commands',
    remedy: 'Look for blocked keys, or for another cause of delayed writes. If the backlog is intended, raise waitingCommandsMax.',
    measure: ({ admission, limits }) => backlogUsage(admission.inHome + admission.inQueue, limits.waitingCommandsMax),
  },
  {
    name: 'waitingBytesMax',
    check: 'room-bytes',
    format: formatBytes,
    remedy: 'Look for blocked keys, or for another cause of delayed writes. If the backlog is intended, raise waitingBytesMax.',
    measure: ({ admission, limits }) => backlogUsage(admission.bytesInHome, limits.waitingBytesMax),
  },
  {
    name: 'eventsMax',
    check: 'room-events',
    remedy: 'Check the event queue and its consumers, or raise eventsMax.',
    measure: ({ admission, limits }) => backlogUsage(admission.events, limits.eventsMax),
  },
  {
    name: 'deadEventsMax',
    check: 'room-dead-events',
    remedy: 'Remove the cause (headrace dlq ls --events), then redrive or drop the events; or raise deadEventsMax.',
    measure: ({ admission }) => backlogUsage(admission.deadEvents, admission.deadEventsMax),
  },
  {
    name: 'deadLettersMax',
    check: 'room-letters',
    atMax: 'a command that adds a dead letter causes further commands of that name to be refused',
    remedy: 'Remove the cause (headrace dlq ls), then redrive or drop the dead letters; or raise deadLettersMax.',
    measure: ({ admission }) => backlogUsage(admission.deadLetters, admission.deadLettersMax),
  },
  {
    name: 'disk',
    check: 'room-disk',
    format: formatBytes,
    remedy: "Free space on home's disk, or lower outcomeRetentionMs. Do not delete any database file.",
    measure({ space, admission, outcomeBytes, permanentBytesPerMs }) {
      if (space === null) return null
      const max = space.usedBytes + space.leftBytes
      const warnsFrom = Math.max(max * diskWarnShare, max - plentyBytes(space.homeBytes))
      // Logs and other files cannot use the free pages of home.
      const freeBytes = space.leftBytes - space.reusableBytes
      const leftBytes = freeBytes < Math.min(logBytes, max - warnsFrom) ? freeBytes : space.leftBytes
      const permanentGrowth = permanentBytesPerMs > 0 && { reachedInMs: leftBytes / permanentBytesPerMs }
      return { used: max - leftBytes, max, warnsFrom, outcomesAtMax: admission.outcomes + leftBytes / outcomeBytes, ...permanentGrowth }
    },
  },
  {
    name: 'memory',
    check: 'room-memory',
    format: formatBytes,
    atMax: 'the owner may be killed, or fail to start again',
    remedy: 'Give the node more memory, or lower outcomeRetentionMs.',
    measure: ({ memory: { usedBytes, bytes }, admission }) => ({
      used: usedBytes,
      max: bytes,
      warnsFrom: bytes * memoryWarnShare,
      // The next start must fit, too.
      outcomesAtMax: (bytes - usedBytes + admission.outcomes * idBytes) / idBytesAtStart,
    }),
  },
]
