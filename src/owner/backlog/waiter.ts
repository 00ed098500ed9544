/** Where a caller stands until it is told. */
import type { Caller, Settled } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** What a caller hears: the outcome, why there is none, or that home keeps the command. */
export type Reply = Settled | HeadraceError | 'kept'

/**
 * A caller hears once, whatever ends: who tells it, or hands it on, takes it out
 * here, and whoever comes later finds nobody.
 */
export class Waiter {
  #caller: Caller | null

  constructor(caller: Caller | null) {
    this.#caller = caller
  }

  /** To know who it is, not to tell it anything. Null when nobody waits any more. */
  get caller(): Caller | null {
    return this.#caller
  }

  /** Hands the caller on: it does not wait here any more. */
  detachCaller(): Caller | null {
    const caller = this.#caller
    this.#caller = null
    return caller
  }

  /** False when nobody waits any more. */
  sendReply(reply: Reply): boolean {
    const caller = this.detachCaller()
    if (caller === null) return false
    if (reply === 'kept') caller.kept()
    else if (reply instanceof HeadraceError) caller.refused(reply)
    else caller.settled(reply)
    return true
  }
}
