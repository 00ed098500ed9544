/** The gate of the queue in front: lines of bulk requests wait here for room, in order, where single requests are refused. */
import type { Caller, CommandMessage, Taken } from '../../link/contract.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import type { Checked } from '../admission/validate.ts'
import type { Load } from '../admission/admission-control.ts'
import { Arrival, type Arrivals } from '../admission/validation-queue.ts'
import { crowded } from '../admission/load-shedder.ts'
import { Gate } from '../admission/bulk-queue.ts'
import type { CommandQueue } from './command-queue.ts'

class Line extends Arrival {
  readonly entry: Checked
  readonly takenAt = performance.now()

  constructor(checked: Checked, message: CommandMessage, caller: Caller) {
    super(message, caller)
    this.entry = checked
  }
}

export class Lines {
  readonly #queue: CommandQueue
  readonly #load: Load
  readonly #arrivals: Arrivals
  readonly #gate: Gate<Line>

  constructor(queue: CommandQueue, load: Load, arrivals: Arrivals, waitMsMax: number) {
    this.#queue = queue
    this.#load = load
    this.#arrivals = arrivals
    this.#gate = new Gate(waitMsMax)
  }

  has(id: string): boolean {
    return this.#gate.has(id)
  }

  /** As `add` of the queue. */
  add(checked: Checked, message: CommandMessage, caller: Caller): Taken {
    const waits = message.patient && (!this.#gate.isEmpty || this.#load.refusal(message.input.length) !== null)
    if (!waits) return this.#queue.add(checked, message, caller)
    if (this.#gate.isFull) throw crowded
    const line = new Line(checked, message, caller)
    this.#gate.push(line)
    return line
  }

  /** Puts those into the queue for whom there is room, and refuses those that have waited for too long. */
  open(): void {
    this.#gate.open(
      ({ message }) => this.#load.refusal(message.input.length),
      (line, refusal) => {
        const { entry, message } = line
        const caller = line.leave() as Caller
        try {
          if (refusal !== null) throw refusal
          line.goesOn(this.#queue.add(entry, message, caller))
        } catch (error) {
          line.goesOn(this.#arrivals.refuse(message, caller, error))
        }
      },
    )
  }

  close(error: HeadraceError): void {
    for (const line of this.#gate.clear()) line.tell(error)
  }
}
