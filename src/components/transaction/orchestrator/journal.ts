/**
 * Defines the journal of a run, and derives the run's state from the journal.
 *
 * A record is written before every call, so a call that is not in the journal was never made. Replaying the records
 * gives the state of the run: which calls were started, how each call ended, and what was decided. A run has no other
 * state, so any process can continue the run from the end of its journal.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage, fieldOf, isInstance } from '../../../std/errors/thrown-values.ts'

/** The stored description of a failure in a run. */
export interface RunError {
  /** The name of the step or participant that failed. Empty if the failure concerns the whole run. */
  readonly branch: string
  readonly operation: string
  readonly code: string
  readonly message: string
}

export type Decision = 'forward' | 'back'

export type RunRecord =
  /**
   * The run is about to call a step or participant. The result of that call may never be recorded. `previousError` says
   * why the previous attempt failed, unless the attempt before that one failed with the same message.
   */
  | {
      readonly kind: 'call'
      readonly branch: string
      readonly operation: string
      readonly attempt: number
      readonly previousError?: RunError
    }
  | { readonly kind: 'done'; readonly branch: string; readonly operation: string; readonly result?: unknown }
  /** The call has failed and will not be retried. `certain` is true if the call is known to have had no effect. */
  | { readonly kind: 'failed'; readonly branch: string; readonly operation: string; readonly error: RunError; readonly certain: boolean }
  /** The run has decided to complete ('forward') or to undo its calls ('back'). This decision is final. */
  | { readonly kind: 'decided'; readonly decision: Decision; readonly error?: RunError }
  | { readonly kind: 'parked'; readonly error: RunError }
  /** An operator has redriven the run. `at` is the time in milliseconds since 1970, and is only informational. */
  | { readonly kind: 'redriven'; readonly at?: number }

export interface CallState {
  /** The total number of attempts that were started for this call. */
  readonly attempts: number
  /** The number of attempts since the last redrive. The retry limit applies to this count. */
  readonly tries: number
  readonly done: boolean
  readonly result: unknown
  /** The final failure of the call. Null unless the call has failed and will not be retried. */
  readonly failed: { readonly error: RunError; readonly certain: boolean } | null
}

const initialCallState: CallState = Object.freeze({ attempts: 0, tries: 0, done: false, result: undefined, failed: null })

const messageLengthMax = 500

export class RunState {
  readonly #calls = new Map<string, CallState>()
  #decision: Decision | null = null
  #error: RunError | null = null

  /** Throws 'data-corrupt' if a record cannot be parsed. */
  static of(records: readonly string[]): RunState {
    const state = new RunState()
    for (const text of records) state.apply(parseRecord(text))
    return state
  }

  get decision(): Decision | null {
    return this.#decision
  }

  /** The error that caused the run to be undone, or null if there is none. */
  get error(): RunError | null {
    return this.#error
  }

  get called(): { readonly branch: string; readonly operation: string }[] {
    return [...this.#calls.keys()].map((key) => {
      const [branch = '', operation = ''] = key.split('/')
      return { branch, operation }
    })
  }

  call(branch: string, operation: string): CallState {
    return this.#calls.get(`${branch}/${operation}`) ?? initialCallState
  }

  /** Returns true if the call may have had an effect: it was started, and it is not known to have failed without effect. */
  maybe(branch: string, operation: string): boolean {
    const { attempts, failed } = this.call(branch, operation)
    return attempts > 0 && failed?.certain !== true
  }

  apply(record: RunRecord): void {
    switch (record.kind) {
      case 'call': {
        const call = this.call(record.branch, record.operation)
        this.#set(record, { ...call, attempts: record.attempt, tries: call.tries + 1 })
        break
      }
      case 'done':
        this.#set(record, { ...this.call(record.branch, record.operation), done: true, result: record.result })
        break
      case 'failed':
        this.#set(record, {
          ...this.call(record.branch, record.operation),
          failed: { error: record.error, certain: record.certain },
        })
        break
      case 'decided':
        this.#decision ??= record.decision
        this.#error ??= record.error ?? null
        break
      case 'redriven':
        for (const [key, call] of this.#calls) this.#calls.set(key, { ...call, tries: 0 })
        break
      case 'parked':
        break
    }
  }

  #set({ branch, operation }: { readonly branch: string; readonly operation: string }, call: CallState): void {
    this.#calls.set(`${branch}/${operation}`, call)
  }
}

/** Throws 'data-corrupt' if the text is not valid JSON. */
export function parseRecord(text: string): RunRecord {
  try {
    return JSON.parse(text) as RunRecord
  } catch (error) {
    throw new HeadraceError('data-corrupt', `A record of a run cannot be read: ${text.slice(0, 80)}`, { cause: error })
  }
}

export function runError(error: unknown, branch = '', operation = ''): RunError {
  return { branch, operation, code: codeOf(error), message: errorMessage(error, messageLengthMax) }
}

/** Adds the error of the last retried attempt to the error of a call that was cut short, which does not say why the call took so long. */
export function withRetriedError(error: RunError, retried: RunError | undefined): RunError {
  if (retried === undefined || retried.message === error.message) return error
  return { ...error, message: errorMessage(`${error.message} An earlier attempt failed: ${retried.message}`, messageLengthMax) }
}

function codeOf(error: unknown): string {
  if (StepRefused.is(error)) return error.code
  return HeadraceError.is(error) ? error.code : 'saga-failed'
}

const codePattern = /^[a-z0-9][a-z0-9-]{0,63}$/

/**
 * A saga step or a TCC `try` throws this error to refuse permanently, without having changed anything. The call is not
 * retried, and does not need to be undone. Example: `throw new StepRefused('sold-out', 'There is no seat left.')`.
 */
export class StepRefused extends Error {
  /** The reason for the refusal: at most 64 lower-case letters, digits and dashes. */
  readonly code: string

  constructor(code: string, message?: string) {
    super(message ?? code)
    if (!codePattern.test(code))
      throw new HeadraceError(
        'saga-invalid',
        `The code ${JSON.stringify(code)} of a refusal must be lower-case letters, digits and dashes.`,
      )
    this.name = 'StepRefused'
    this.code = code
  }

  /**
   * Returns true if `error` is a `StepRefused`. Checks the fields instead of the class, so that it also recognises
   * errors from a second copy of the package in the same process.
   */
  static is(error: unknown): error is StepRefused {
    return isInstance(error, Error) && fieldOf(error, 'name') === 'StepRefused' && typeof fieldOf(error, 'code') === 'string'
  }
}

/** Thrown to park a run. No process works on the run until an operator redrives it. */
export class ParkRun extends Error {
  readonly error: RunError

  constructor(error: RunError) {
    super(error.message)
    this.name = 'ParkRun'
    this.error = error
  }
}

/**
 * Thrown when this process stops working on a run. `why` is `taken` if the run has another owner, `log` if the saga log
 * does not respond, or `closing` if the process is shutting down.
 */
export class RunLeft extends Error {
  readonly why: 'taken' | 'log' | 'closing'

  constructor(why: RunLeft['why'], cause?: unknown) {
    super(`This process stopped working on the run: ${why}`, { cause })
    this.name = 'RunLeft'
    this.why = why
  }
}
