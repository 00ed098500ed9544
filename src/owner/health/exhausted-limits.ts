/**
 * Tells when a limit refuses every new command, so that the node is not ready.
 *
 * A limit that only an operator or the end of a retention frees counts at once. A backlog
 * drains by itself, and is at its limit again and again during an overload. It counts only
 * when no command has got in for as long as a trouble must last (`std/async/health-probe.ts`).
 */
import type { Limits } from '../../app/options.ts'
import { Trouble } from '../../std/async/health-probe.ts'
import type { Load } from '../admission/admission-control.ts'

/** A backlog that has no room for an input of this size is full, in bytes. It rarely reaches waitingBytesMax exactly. */
const smallInputBytes = 512

export class FullLimits {
  readonly #limits: Limits
  readonly #load: Load
  readonly #commands: readonly string[]
  readonly #backlog = new Trouble()

  /** `commands` are the names of all commands of the app. */
  constructor(limits: Limits, load: Load, commands: readonly string[]) {
    this.#limits = limits
    this.#load = load
    this.#commands = commands
  }

  /** Why every new command is refused; null when some are not. */
  get reason(): string | null {
    const limit = this.#fullStore ?? (this.#backlog.reason === null ? null : this.#fullBacklog)
    return limit === null ? null : `New commands are refused, because ${limit} is reached. Run headrace doctor --url for the remedy.`
  }

  /** To be called regularly, and whenever a batch has made room. */
  look(): void {
    const limit = this.#fullBacklog
    if (limit === null) this.#backlog.over()
    else this.#backlog.seen(limit)
  }

  /** A command has passed the limits. */
  admitted(): void {
    this.#backlog.over()
  }

  get #fullStore(): string | null {
    const load = this.#load
    if (load.outcomes >= this.#limits.outcomesMax) return 'outcomesMax'
    if (load.deadEvents >= load.deadEventsMax) return 'deadEventsMax'
    return this.#commands.length > 0 && this.#commands.every((name) => load.refusalOf(name) !== null) ? 'deadLettersMax' : null
  }

  get #fullBacklog(): string | null {
    const { inHome, inQueue, bytesInHome, events } = this.#load
    const { waitingCommandsMax, waitingBytesMax, eventsMax } = this.#limits
    if (inHome + inQueue >= waitingCommandsMax) return 'waitingCommandsMax'
    if (bytesInHome + smallInputBytes > waitingBytesMax) return 'waitingBytesMax'
    return events >= eventsMax ? 'eventsMax' : null
  }
}
