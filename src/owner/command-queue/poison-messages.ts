/**
 * Tells the supervisor of the owner process which messages of the command queue the owner is processing. A message that
 * crashes the process would be redelivered forever unless the next owner can recognise it.
 */
import { hash53 } from '../../std/hash.ts'

/** Identifies a message of the command queue. Like `Caller.sent`, which identifies a command from an edge, it is a pair of numbers. */
export type MessageHash = readonly [number, number]

export interface QueueWatch {
  /**
   * Calls `check` under supervision, with the timeout of the given command. `check` runs the app's schemas and key
   * function, which may hang.
   */
  checking<T>(messageHash: MessageHash, command: string, check: () => T): T
  /** Returns true if validating this message crashed an earlier owner process. */
  crashedValidation(messageHash: MessageHash): boolean
  /** Returns true if the message was in the batch during which the previous process died. Returns true only once per message. */
  isSuspect(messageHash: MessageHash): boolean
}

/** Hashes the id of a message. Its position cannot identify it, because positions change from one lease to the next. */
export function messageHashOf(id: string): MessageHash {
  const hash = hash53(id)
  return [Math.floor(hash / 2 ** 32), hash >>> 0]
}
