/** Keeps a reference to a command's caller until the caller has received its reply. */
import type { Caller, Settled } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** An error explains why there is no outcome. 'kept' means that the command is stored in home. */
export type Reply = Settled | HeadraceError | 'kept'

/**
 * Ensures that a caller receives at most one reply. Sending a reply, or detaching the caller, clears the reference to
 * the caller.
 */
export class Waiter {
  #caller: Caller | null

  constructor(caller: Caller | null) {
    this.#caller = caller
  }

  /** Null if the caller has been removed. Use it only to identify the caller, never to send a reply. */
  get caller(): Caller | null {
    return this.#caller
  }

  /** Hands the caller over, so that another object can send the reply. */
  detachCaller(): Caller | null {
    const caller = this.#caller
    this.#caller = null
    return caller
  }

  /** Returns false if the caller has already received a reply, or was detached. */
  sendReply(reply: Reply): boolean {
    const caller = this.detachCaller()
    if (caller === null) return false
    if (reply === 'kept') caller.kept()
    else if (reply instanceof HeadraceError) caller.refused(reply)
    else caller.settled(reply)
    return true
  }
}
