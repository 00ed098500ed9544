/**
 * Defines the resources that an owner can run out of. One entry in `capacityLimits` is enough to provide a limit's
 * gauges, its alert, its log line and its finding in `headrace doctor`.
 */
import type { Limits } from '../../app/options.ts'
import type { HomeSpace } from '../../home/contract.ts'
import { idBytes, idBytesAtStart, outcomesWarnShare } from '../models/outcome-storage-costs.ts'
import { formatBytes } from '../../std/text/format.ts'
import type { AdmissionControl } from '../../owner/admission/admission-control.ts'

export interface CapacitySnapshot {
  readonly limits: Limits
  readonly admission: AdmissionControl
  /** Null if home is on a database server. */
  readonly space: HomeSpace | null
  readonly outcomeBytes: number
  /** The growth of home over the last day, without outcomes. It is permanent, because the app's rows do not expire. */
  readonly permanentBytesPerMs: number
  readonly memory: { readonly usedBytes: number; readonly bytes: number }
}

export interface Usage {
  readonly used: number
  readonly max: number
  /** From this usage on, the limit is reported as near. */
  readonly warnsFrom: number
  /** The number of stored outcomes at which the resource runs out. Set only for a resource that outcomes consume. */
  readonly outcomesAtMax?: number
  /** The time until the resource runs out even if no further outcomes are stored. */
  readonly reachedInMs?: number
}

export interface CapacityLimit {
  /** The name of the option or of the machine's resource. It labels the limit's gauges. */
  readonly name: string
  readonly check: string
  /** Default: a plain number. */
  readonly format?: (amount: number) => string
  /** What happens when the limit is reached. The default text says that new commands are refused. */
  readonly atMax?: string
  readonly remedy: string
  /** Returns null if this limit does not apply. */
  measure(snapshot: CapacitySnapshot): Usage | null
}

/** The growth of a backlog is not forecast, and its size is close to 0 in a healthy app. */
const backlogUsage = (used: number, max: number): Usage => ({ used, max, warnsFrom: max / 2 })

const memoryWarnShare = 0.8
/**
 * The fraction of the disk that must be in use before a warning is possible. The number of free bytes counts too,
 * because a large disk that is nearly full of other data may still have plenty of space for a small home.
 */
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
    name: 'scheduledMax',
    check: 'room-follow-ups',
    remedy: 'See which follow-ups are waiting (headrace scheduled ls). If they are intended, raise scheduledMax.',
    measure: ({ admission }) => backlogUsage(admission.followUps, admission.scheduledMax),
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
      // The free pages inside home's database file are not available to other files on the disk, such as log files.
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
      // The memory must also suffice for the next start, which needs more bytes per id than normal operation does.
      outcomesAtMax: (bytes - usedBytes + admission.outcomes * idBytes) / idBytesAtStart,
    }),
  },
]
