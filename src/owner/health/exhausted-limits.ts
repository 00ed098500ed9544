/**
 * Tells when a limit refuses every new command, so that the node is not ready.
 *
 * A limit that only an operator or the end of a retention frees counts at once. A backlog
 * drains by itself, and is at its limit again and again during an overload. It counts only
 * when no command has got in for as long as a trouble must last (`std/async/health-probe.ts`).
 */
import type { Limits } from '../../app/options.ts'
import { SustainedFailure } from '../../std/async/health-probe.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'

/** A backlog that has no room for an input of this size is full, in bytes. It rarely reaches waitingBytesMax exactly. */
const smallInputBytes = 512

export class ExhaustedLimits {
  readonly #limits: Limits
  readonly #admission: AdmissionControl
  readonly #commands: readonly string[]
  readonly #backlogFailure = new SustainedFailure()

  /** `commands` are the names of all commands of the app. */
  constructor(limits: Limits, admission: AdmissionControl, commands: readonly string[]) {
    this.#limits = limits
    this.#admission = admission
    this.#commands = commands
  }

  /** Why every new command is refused; null when some are not. */
  get reason(): string | null {
    const limit = this.#exhaustedStorageLimit ?? (this.#backlogFailure.reason === null ? null : this.#exhaustedBacklogLimit)
    return limit === null ? null : `New commands are refused, because ${limit} is reached. Run headrace doctor --url for the remedy.`
  }

  /** To be called regularly, and whenever a batch has made room. */
  poll(): void {
    const limit = this.#exhaustedBacklogLimit
    if (limit === null) this.#backlogFailure.reset()
    else this.#backlogFailure.record(limit)
  }

  /** A command has passed the limits. */
  recordAdmission(): void {
    this.#backlogFailure.reset()
  }

  get #exhaustedStorageLimit(): string | null {
    const admission = this.#admission
    if (admission.outcomes >= this.#limits.outcomesMax) return 'outcomesMax'
    if (admission.deadEvents >= admission.deadEventsMax) return 'deadEventsMax'
    return this.#commands.length > 0 && this.#commands.every((name) => admission.refusalOf(name) !== null) ? 'deadLettersMax' : null
  }

  get #exhaustedBacklogLimit(): string | null {
    const { inHome, inQueue, bytesInHome, events } = this.#admission
    const { waitingCommandsMax, waitingBytesMax, eventsMax } = this.#limits
    if (inHome + inQueue >= waitingCommandsMax) return 'waitingCommandsMax'
    if (bytesInHome + smallInputBytes > waitingBytesMax) return 'waitingBytesMax'
    return events >= eventsMax ? 'eventsMax' : null
  }
}
