/**
 * Tells the supervisor of the owner process which messages of the command queue the owner is processing. A message that
 * crashes the process would be redelivered forever unless the next owner can recognise it.
 */
import { hash53 } from '../../std/hash.ts'

/** A pair of numbers, like `Caller.sent`, which identifies a command from an edge. */
export type MessageHash = readonly [number, number]

export interface QueueWatch {
  /** Supervises `check` with the command's timeout, because the app's schemas and key function may hang. */
  checking<T>(messageHash: MessageHash, command: string, check: () => T): T
  crashedValidation(messageHash: MessageHash): boolean
  /** Returns true if the message was in the batch during which the previous process died. Returns true only once per message. */
  isSuspect(messageHash: MessageHash): boolean
}

/** A position cannot identify a message, because positions change from one lease to the next. */
export function messageHashOf(id: string): MessageHash {
  const hash = hash53(id)
  return [Math.floor(hash / 2 ** 32), hash >>> 0]
}
