/** The deprecated options of an app. */
import type { OldOptions } from '../../std/options/deprecation.ts'

export interface OldLimits {
  /** @deprecated Use `expectedWaitMsMax`. */
  readonly queueWaitMsMax: number
  /** @deprecated Use `waitingBytesMax`. */
  readonly queuedBytesMax: number
  /** @deprecated Use `waitingCommandsMax`. */
  readonly queuedCommandsMax: number
  /** @deprecated Use `memoryBytesMax`. */
  readonly windowBytesMax: number
  /** @deprecated Use `memoryCommandsMax`. */
  readonly windowCommandsMax: number
  /** @deprecated Use `queuePartitions` if the app has a command queue. Without a command queue, this option has no effect. */
  readonly partitions: number
  /** @deprecated This option has no effect, because a single loop applies all batches. */
  readonly lanes: number
}

export const oldLimits = {
  queueWaitMsMax: { now: 'expectedWaitMsMax' },
  queuedBytesMax: { now: 'waitingBytesMax' },
  queuedCommandsMax: { now: 'waitingCommandsMax' },
  windowBytesMax: { now: 'memoryBytesMax' },
  windowCommandsMax: { now: 'memoryCommandsMax' },
  partitions: {
    now: 'queuePartitions',
    idle: 'it partitions the app only in defineApp, together with partitionBy. If the app has a command queue, the value is used as queuePartitions',
  },
  lanes: { idle: 'one loop applies all batches' },
} as const satisfies OldOptions & Record<keyof OldLimits, unknown>

/** Converts the names in a table of deprecated options to their environment variable or flag form, using `spell`. */
export function respellOptions(old: OldOptions, spell: (name: string) => string): OldOptions {
  return Object.fromEntries(
    Object.entries(old).map(([name, option]) => {
      if (option.now === undefined) return [spell(name), option]
      const now = spell(option.now)
      return [spell(name), option.idle === undefined ? { now } : { now, idle: option.idle.replace(option.now, now) }]
    }),
  )
}
