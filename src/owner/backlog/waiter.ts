/** Keeps a reference to a command's caller until the caller has received its reply. */
import type { Caller, Settled } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/**
 * The reply to a caller: the command's outcome, an error that explains why there is no outcome, or 'kept' if the
 * command is stored in home.
 */
export type Reply = Settled | HeadraceError | 'kept'

/**
 * Holds a command's caller, and ensures that the caller receives at most one reply. Sending a reply, or handing the
 * caller over to another object, clears the reference to the caller. Any later reply finds no caller and does nothing.
 */
export class Waiter {
  #caller: Caller | null

  constructor(caller: Caller | null) {
    this.#caller = caller
  }

  /** The waiting caller, or null if it has been removed. Use it only to identify the caller, never to send a reply. */
  get caller(): Caller | null {
    return this.#caller
  }

  /** Removes the command's caller from this pending reply and returns the caller, so that another object can send the reply. */
  detachCaller(): Caller | null {
    const caller = this.#caller
    this.#caller = null
    return caller
  }

  /** Sends the reply to the caller. Returns false if the caller has already received a reply, or was handed over to another object. */
  sendReply(reply: Reply): boolean {
    const caller = this.detachCaller()
    if (caller === null) return false
    if (reply === 'kept') caller.kept()
    else if (reply instanceof HeadraceError) caller.refused(reply)
    else caller.settled(reply)
    return true
  }
}
