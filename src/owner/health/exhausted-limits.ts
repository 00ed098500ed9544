/**
 * Detects when a limit causes every new command to be refused, so that the node reports itself as not ready.
 *
 * A full storage limit is reported immediately, because only an operator or the end of a retention period frees
 * capacity. A backlog drains automatically, and reaches its limit repeatedly during an overload. A full backlog is
 * therefore reported only if no command has been admitted for some time (the threshold of a sustained failure in
 * `std/async/health-probe.ts`).
 */
import type { Limits } from '../../app/options.ts'
import { SustainedFailure } from '../../std/async/health-probe.ts'
import type { AdmissionControl } from '../admission/admission-control.ts'

/** The backlog is full if an input of this size does not fit, because it rarely reaches `waitingBytesMax` exactly. */
const smallInputBytes = 512

export class ExhaustedLimits {
  readonly #limits: Limits
  readonly #admission: AdmissionControl
  readonly #commands: readonly string[]
  readonly #backlogFailure = new SustainedFailure()

  constructor(limits: Limits, admission: AdmissionControl, commands: readonly string[]) {
    this.#limits = limits
    this.#admission = admission
    this.#commands = commands
  }

  /** Null if some commands are still accepted. */
  get reason(): string | null {
    const limit = this.#exhaustedStorageLimit ?? (this.#backlogFailure.reason === null ? null : this.#exhaustedBacklogLimit)
    return limit === null ? null : `New commands are refused, because ${limit} is reached. Run headrace doctor --url for the remedy.`
  }

  /** Call this regularly, and whenever a batch has freed capacity. */
  poll(): void {
    const limit = this.#exhaustedBacklogLimit
    if (limit === null) this.#backlogFailure.reset()
    else this.#backlogFailure.record(limit)
  }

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
    if (this.#admission.followUps >= this.#admission.scheduledMax) return 'scheduledMax'
    return events >= eventsMax ? 'eventsMax' : null
  }
}
