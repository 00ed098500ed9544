/**
 * Handles commands whose data a database refuses, because it violates a constraint or does not fit its column. Waiting
 * does not fix such an error, so these commands are not scheduled for a later retry.
 *
 * - A violation is attributed to a command only if the statement ran for that command alone.
 * - A violation is final only after all earlier commands have run. A batch groups its commands by kind, which may move
 *   a command ahead of the command that creates its parent row.
 * - On a database server, the command is first run once more. Another program may have written between the command's
 *   read and its write, and the handler may then decide differently.
 * - A check or a trigger may refuse a default time that Headrace has chosen (owner/tables/insert-times.ts). On every
 *   database, the command then runs once more with the plain default. If that repeats a time in a key, the first failure counts.
 * - A refused trial (owner/tables/missing-rows.ts) is no violation. The command runs again, unbatched.
 * - `load`, `save` and table commands run without a savepoint until a write is refused. After a refusal, commands with
 *   that name are *guarded* for several batches: they run under a savepoint, and a refused group is rerun in smaller
 *   parts within the same transaction (owner/batch/handlers.ts). A command is also guarded after its `load`, `decide`
 *   or `save` has thrown.
 */
import { type AnyCommand, reject } from '../../app/command.ts'
import { databasesIn } from '../../app/table.ts'
import { isRefusedStatement, type Violation } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command-state.ts'
import { toDeadLetter, type RetryDecision, unwantedRejectionError } from './retry-policy.ts'
import { outcomeOf } from '../outcome.ts'
import { refusedTrialOf } from '../tables/reruns.ts'
import { namesTime, repeatedTimes } from '../tables/repeated-times.ts'

/** This many savepoints cost about as much as repeating one batch. */
const guardedBatches = 16
/**
 * A larger group is split in half, and not at the command whose input has the refused value. Otherwise, if every
 * command were refused, each split would remove only one command and rerun all the rest.
 */
const searchedCommandsMax = 64
/**
 * Limits the reruns of a table command after violations on different values. On MySQL, another program may insert each
 * new id from `nextId` first.
 */
const idRacesMax = 16

type ChosenValue = 'time' | 'id'

export class ConstraintViolations {
  /** For each command name, the number of batches for which it stays guarded. */
  readonly #guarded = new Map<string, number>()
  /** The values that the database refused in this batch, if the errors name them. */
  readonly #refusedValues = new Set<string>()
  /** The number of times that a database refused each command's data in this batch while the command ran alone. */
  readonly #refusals = new Map<Command, number>()
  readonly #savedAlone = new Set<string>()
  /** By the position of a command of this batch: how it would have failed without a rerun with plain defaults. */
  readonly #beforePlain = new Map<number, () => RetryDecision>()
  /** By the position of a command of this batch: the results of `refusedTrialOf`. */
  readonly #refusedTrials = new Map<number, Set<string>>()
  /**
   * By the position of a command of this batch: the values that Headrace may have chosen for it, and whether the database
   * may have refused them. These are default times, and ids that a trigger's row takes. The command then runs once more,
   * unbatched.
   */
  readonly #chosen = { time: new Map<number, boolean>(), id: new Map<number, boolean>() }
  readonly #hasPartitions: boolean

  constructor(hasPartitions: boolean) {
    this.#hasPartitions = hasPartitions
  }

  /** Makes `save` run for one command of this name at a time, from now on. See `Batch.wroteCheckedTable`. */
  saveAlone({ entry }: Command): void {
    this.#savedAlone.add(entry.command)
  }

  isSavedAlone({ entry }: Command): boolean {
    return this.#savedAlone.has(entry.command)
  }

  expectRefusal(commands: readonly Command[], value: ChosenValue): void {
    for (const { entry } of commands) this.#chosen[value].set(entry.position, this.mayHaveRefused(entry, value))
  }

  mayHaveRefused({ position }: { readonly position: number }, value: ChosenValue): boolean {
    return this.#chosen[value].get(position) === true
  }

  /** Returns true if the command must run once more, because the error may be a trigger's refusal of a default time. */
  suspectTime({ entry }: Command, error: unknown, decide: () => RetryDecision): boolean {
    if (!isRefusedStatement(error) || this.#chosen.time.get(entry.position) !== false) return false
    this.#chosen.time.set(entry.position, true)
    this.#beforePlain.set(entry.position, decide)
    return true
  }

  refusedTrialsOf(position: number): Set<string> {
    return this.#refusedTrials.getOrInsertComputed(position, () => new Set())
  }

  hasRefusedTrial({ position }: { readonly position: number }): boolean {
    return (this.#refusedTrials.get(position)?.size ?? 0) > 0
  }

  /** Call this once per batch, not once per attempt. */
  beginBatch(): void {
    if (this.#refusedValues.size > 0) this.#refusedValues.clear()
    if (this.#refusals.size > 0) this.#refusals.clear()
    if (this.#beforePlain.size > 0) this.#beforePlain.clear()
    if (this.#refusedTrials.size > 0) this.#refusedTrials.clear()
    for (const chosen of Object.values(this.#chosen)) if (chosen.size > 0) chosen.clear()
    if (this.#guarded.size === 0) return
    for (const [name, left] of this.#guarded) {
      if (left === 0) this.#guarded.delete(name)
      else this.#guarded.set(name, left - 1)
    }
  }

  isGuarded(command: Command): boolean {
    return this.hasFailed(command) && !readsSnapshot(command)
  }

  /** Returns true if a command with this name violated a constraint or threw in a recent batch. */
  hasFailed({ entry }: Command): boolean {
    return this.#guarded.has(entry.command)
  }

  /**
   * Guards the names of these commands. `violation` is null if a handler threw. Returns false if all names were already
   * guarded.
   */
  guard(commands: readonly Command[], violation: Violation | null): boolean {
    const before = this.#guarded.size
    for (const { entry } of commands) this.#guarded.set(entry.command, guardedBatches)
    const value = violation === null ? null : valueKey(violation)
    if (value !== null) this.#refusedValues.add(value)
    return this.#guarded.size > before
  }

  /**
   * For a command that ran alone. Returns null if it must run once more. `isEarly` is true if an earlier command has
   * yet to run.
   */
  decideRetry(command: Command, violation: Violation, isEarly = false): RetryDecision | null {
    const { entry, definition } = command
    const { id, time } = this.#chosen
    const value = valueKey(violation)
    const hasChosenTime = time.get(entry.position) === false
    const trial = isEarly || (hasChosenTime && value === null) ? null : refusedTrialOf(violation)
    if (trial !== null) {
      this.refusedTrialsOf(entry.position).add(trial)
      return null
    }
    const code = codeOf(definition, violation.names)
    const refusals = this.#refusals.get(command) ?? 0
    const racesMax = value !== null && definition?.options.tables !== undefined ? idRacesMax : 1
    // A value that was refused earlier in this batch was already in the database when this command did its reads, so no
    // concurrent write caused the violation. Other partitions may delete and insert the row in turn, though. With
    // partitions, a command therefore gets all its reruns before it becomes a dead letter.
    const isKnown = value !== null && this.#refusedValues.has(value) && (code !== undefined || !this.#hasPartitions)
    const isFinal = !violation.mayBeRace || refusals >= racesMax || isKnown
    this.#refusals.set(command, refusals + 1)
    this.guard([command], violation)
    if (id.get(entry.position) === false) {
      id.set(entry.position, true)
      return null
    }
    const decide = (): RetryDecision => {
      if (code === undefined) return toDeadLetter(command, { ...entry, attempts: entry.attempts + 1 }, withRemedy(command, violation))
      const unwanted = unwantedRejectionError(command, reject(code))
      if (unwanted !== null) return toDeadLetter(command, { ...entry, attempts: entry.attempts + 1 }, unwanted)
      const outcome = outcomeOf(entry, reject(code), Number.POSITIVE_INFINITY)
      return { command, entry, blocks: false, retryAt: null, outcome, deadLetter: null }
    }
    // A violation that names a value is more likely a race, so plain defaults are tried only after the reruns for races.
    const mayBeTime = !isEarly && (value === null || (isFinal && namesTime(violation)))
    if (mayBeTime && this.suspectTime(command, violation.error, decide)) return null
    if (!isFinal) return null
    const decideFirstFailure = repeatedTimes.has(violation.error) ? this.#beforePlain.get(entry.position) : undefined
    return decideFirstFailure?.() ?? decide()
  }
}

/**
 * Returns true if the command uses an isolation level above 'read committed', so that it sees concurrent writes only in
 * a new transaction.
 */
export function readsSnapshot({ definition }: Command): boolean {
  return databasesIn(definition?.options).some(({ options }) => (options['isolation'] ?? 'read committed') !== 'read committed')
}

/**
 * Isolates the first command whose input contains the refused value, or else splits the group in half. The order is
 * preserved.
 */
export function splitAtViolation(commands: readonly Command[], { value }: Violation): (readonly Command[])[] {
  const at = value === null || commands.length > searchedCommandsMax ? -1 : indexOfValue(value, commands)
  if (at >= 0) return [commands.slice(0, at), commands.slice(at, at + 1), commands.slice(at + 1)].filter(({ length }) => length > 0)
  return halvesOf(commands)
}

export function halvesOf(commands: readonly Command[]): (readonly Command[])[] {
  const half = Math.ceil(commands.length / 2)
  return [commands.slice(0, half), commands.slice(half)]
}

/**
 * Guesses the index of the command whose input contains the value that the database refused, or returns -1. An input
 * may contain only some columns of a composite key. So this finds the first command that contains each column's value,
 * and picks the latest of those commands.
 */
function indexOfValue(value: string, commands: readonly Command[]): number {
  const indexes = value.split(', ').map((column) => {
    const texts = [JSON.stringify(column), `:${column},`, `:${column}}`]
    return commands.findIndex(({ entry }) => texts.some((text) => entry.input.includes(text)))
  })
  return indexes.reduce((latest, index) => Math.max(latest, index))
}

const valueKey = ({ names, value }: Violation): string | null => (value === null ? null : `${names[0]} ${value}`)

/** Returns the rejection code that the command declares. An exact constraint name takes precedence over a pattern with `*`. */
function codeOf(definition: AnyCommand | null, names: readonly string[]): string | undefined {
  const constraints = definition?.options.constraints ?? {}
  const exact = names.find((name) => Object.hasOwn(constraints, name))
  if (exact !== undefined) return constraints[exact]
  return Object.entries(constraints).find(([pattern]) => names.some((name) => matchesPattern(pattern, name)))?.[1]
}

function matchesPattern(pattern: string, name: string): boolean {
  const star = pattern.indexOf('*')
  return star >= 0 && name.startsWith(pattern.slice(0, star)) && name.slice(star).endsWith(pattern.slice(star + 1))
}

function withRemedy({ entry }: Command, { error, names: [name] }: Violation): HeadraceError {
  const remedy =
    name === undefined
      ? `If the value comes from the caller, refuse it in the input schema of command '${entry.command}'.`
      : `To reject such commands, give command '${entry.command}' constraints: { ${JSON.stringify(name)}: 'your-code' }.`
  return new HeadraceError(error.code, `${error.message.replace(/\.?$/, '.')} ${remedy}`, { cause: error })
}
