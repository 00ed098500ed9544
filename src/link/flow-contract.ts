/**
 * What operators see of a flow. A *flow* is a command from a caller or a schedule, which is its *root*, with the
 * follow-ups at every depth, which are its *steps*. Times are in milliseconds since 1970.
 */

/**
 * The states of a step, the most urgent first.
 *
 * - 'dead': the step is a dead letter.
 * - 'failing': `perform` or the handler has failed, and is retried.
 * - 'blocked': the step waits behind another command of its key, which has failed.
 * - 'dropped': an operator has dropped the step's dead letter.
 * - 'unknown': the step was sent, but was not found.
 * - 'running': the first call of `perform` has started.
 * - 'waiting': the step waits for its time or for its turn.
 * - 'cancelled': the step was cancelled, or replaced by a follow-up with the same name.
 */
const stepStates = ['dead', 'failing', 'blocked', 'dropped', 'rejected', 'unknown', 'running', 'waiting', 'cancelled', 'committed'] as const

export type StepState = (typeof stepStates)[number]

export const byUrgency = (a: { readonly state: StepState }, b: { readonly state: StepState }): number =>
  stepStates.indexOf(a.state) - stepStates.indexOf(b.state)

export interface Step {
  readonly command: string
  readonly id: string
  readonly state: StepState
  /** The time of the outcome. Without an outcome, the time for which the step was sent. */
  readonly at: number
  /** Identifies the step in a request for its story. Present once the step has become a command. */
  readonly ref?: string | undefined
  readonly key?: string | undefined
  /** The code of the rejection or of the last failure, and its text, cut to 500 characters. A committed step has a code if `onPerformFailed` has run in place of `run`, under this owner. */
  readonly code?: string | undefined
  readonly message?: string | undefined
  /** The number of failed attempts of a failing step, and the time of the next attempt. */
  readonly attempts?: number | undefined
  readonly retryAt?: number | undefined
}

export interface FlowStep extends Step {
  /** The step's level in the tree. The follow-ups of the command itself have 0. */
  readonly depth: number
  /** True if the step's sender is not listed. The step then follows its nearest listed ancestor. */
  readonly followsGap: boolean
}

export interface Flow {
  /** At most 100 steps, each followed by its descendants. The most urgent steps are always among them. */
  readonly steps: readonly FlowStep[]
  /** The number of steps that were found in each state, including the steps that are not listed. */
  readonly counts: Readonly<Partial<Record<StepState, number>>>
  /** False if there may be further steps, or if the state of a step is unknown. */
  readonly isComplete: boolean
  /** The partitions whose owners have not responded. */
  readonly missingPartitions: readonly number[]
}

/** Asks an owner for the steps that follow from the committed command with this `ref`, `position` and `at`. */
export interface StepSearch {
  readonly ref: string
  readonly position: number
  readonly at: number
  readonly root: number
  /** If true, the owner also scans home, and returns the tenant's follow-ups that it finds there, whatever their flow. */
  readonly scansHome: boolean
  readonly limit: number
}

export interface FoundStep extends Step {
  /** The positions of the root and of the sending command. Absent if only the step's outcome is known. */
  readonly root?: number | undefined
  readonly sender?: number | undefined
  /** Present if the step has an outcome. */
  readonly position?: number | undefined
  /** True if the owner remembers every follow-up that this committed step has sent. */
  readonly areSendsKnown?: boolean | undefined
}

export interface FoundSteps {
  /** A step that has crossed partitions may occur twice. */
  readonly steps: readonly FoundStep[]
  /** True if the owner remembers every follow-up that the command itself has sent. */
  readonly areSendsKnown: boolean
  /** True if the limit has left out steps of the flow. */
  readonly isCut: boolean
  readonly missingPartitions: readonly number[]
}
