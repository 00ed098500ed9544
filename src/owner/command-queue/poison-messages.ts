/**
 * Messages of the queue in front, as whoever watches the process knows them. A message
 * that ends its process comes again for ever, unless the next owner knows it by its name.
 */
import { hash53 } from '../../std/hash.ts'

/** In the form of `Caller.sent`. */
export type MessageHash = readonly [number, number]

export interface QueueWatch {
  /** Calls `check`, in which schemas and keys of the app run, and may never return. It has the time of its command. */
  checking<T>(messageHash: MessageHash, command: string, check: () => T): T
  /** Whether its check has ended an earlier process. */
  crashedValidation(messageHash: MessageHash): boolean
  /** Whether it was in the batch with which the last process ended. True once. */
  isSuspect(messageHash: MessageHash): boolean
}

/** By its id: positions change from one lease to the next. */
export function messageHashOf(id: string): MessageHash {
  const hash = hash53(id)
  return [Math.floor(hash / 2 ** 32), hash >>> 0]
}
