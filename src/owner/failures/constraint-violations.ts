/**
 * Commands whose data a database refuses: a broken constraint, or a value that does not
 * fit its column. No pause cures that, so they are not tried again later.
 *
 * - A command is judged only by a statement that ran for it alone.
 * - It is judged only when all that came before it have run: segments may put it ahead of the one that makes its parent row.
 * - On a server it gets a second look first: another program may have written between
 *   its read and its write, and then its handler has an answer of its own.
 * - `load`, `save` and table commands run without a savepoint as long as nothing is refused. After a
 *   refusal their command is *guarded* for some batches: it runs under a savepoint, and
 *   what is refused is run again in parts, within the one transaction (owner/batch/handlers.ts).
 *   A command is also guarded after its `load`, `decide` or `save` has thrown.
 */
import { type AnyCommand, reject } from '../../app/command.ts'
import { databasesIn } from '../../app/table.ts'
import type { Violation } from '../../databases/failure-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command.ts'
import { toDeadLetter, type RetryDecision } from './retry-policy.ts'
import { outcomeOf } from '../outcome.ts'

/** How long a command stays guarded. So many savepoints cost about as much as the batch that is repeated without one. */
const guardedBatches = 16
/** More commands are halved, whatever the error tells: if all were refused, each would be cut off alone, and the rest run again. */
const searchedCommandsMax = 64
/** How often a table command runs again for a different refused value. On MySQL, another program may take each id that `nextId` returns. */
const idRacesMax = 16

export class ConstraintViolations {
  /** Batches that are left, by the name of the command. */
  readonly #guarded = new Map<string, number>()
  /** The values that were refused in this batch, where the error tells them. */
  readonly #refusedValues = new Set<string>()
  /** How often each command was refused in this batch while it ran alone. */
  readonly #refusals = new Map<Command, number>()

  /** Once for a batch, however often it is tried. */
  beginBatch(): void {
    if (this.#refusedValues.size > 0) this.#refusedValues.clear()
    if (this.#refusals.size > 0) this.#refusals.clear()
    if (this.#guarded.size === 0) return
    for (const [name, left] of this.#guarded) {
      if (left === 0) this.#guarded.delete(name)
      else this.#guarded.set(name, left - 1)
    }
  }

  isGuarded(command: Command): boolean {
    return this.hasFailed(command) && !readsSnapshot(command)
  }

  /** Whether a command with this name was refused or has thrown in one of the last batches. */
  hasFailed({ entry }: Command): boolean {
    return this.#guarded.has(entry.command)
  }

  /** One of these commands was refused, or has thrown (null). False when all were guarded already. */
  guard(commands: readonly Command[], violation: Violation | null): boolean {
    const before = this.#guarded.size
    for (const { entry } of commands) this.#guarded.set(entry.command, guardedBatches)
    const value = violation === null ? null : valueKey(violation)
    if (value !== null) this.#refusedValues.add(value)
    return this.#guarded.size > before
  }

  /** Of a command that ran alone. Null: it has to run once more. */
  decideRetry(command: Command, violation: Violation): RetryDecision | null {
    const value = valueKey(violation)
    const refusals = this.#refusals.get(command) ?? 0
    const racesMax = value !== null && command.definition?.options.tables !== undefined ? idRacesMax : 1
    // A value that was refused before was there when this command read.
    const isFinal = !violation.mayBeRace || refusals >= racesMax || (value !== null && this.#refusedValues.has(value))
    this.#refusals.set(command, refusals + 1)
    this.guard([command], violation)
    if (!isFinal) return null
    const { entry, definition } = command
    const code = codeOf(definition, violation.names)
    if (code === undefined) return toDeadLetter(command, { ...entry, attempts: entry.attempts + 1 }, withRemedy(command, violation))
    const outcome = outcomeOf(entry, reject(code), Number.POSITIVE_INFINITY)
    return { command, entry, blocks: false, retryAt: null, outcome, deadLetter: null }
  }
}

/** Whether only a new transaction shows this command what others have written meanwhile. */
export function readsSnapshot({ definition }: Command): boolean {
  return databasesIn(definition?.options).some(({ options }) => (options['isolation'] ?? 'read committed') !== 'read committed')
}

/** Cuts commands that were refused together, in their order: around the first whose input has the refused value, or else in half. */
export function splitAtViolation(commands: readonly Command[], { value }: Violation): (readonly Command[])[] {
  const at = value === null || commands.length > searchedCommandsMax ? -1 : indexOfValue(value, commands)
  if (at >= 0) return [commands.slice(0, at), commands.slice(at, at + 1), commands.slice(at + 1)].filter(({ length }) => length > 0)
  return halvesOf(commands)
}

export function halvesOf(commands: readonly Command[]): (readonly Command[])[] {
  const half = Math.ceil(commands.length / 2)
  return [commands.slice(0, half), commands.slice(half)]
}

/** A guess, or -1. Of a key of several columns, an input may have some only: the one that is found last tells most. */
function indexOfValue(value: string, commands: readonly Command[]): number {
  const indexes = value.split(', ').map((column) => {
    const texts = [JSON.stringify(column), `:${column},`, `:${column}}`]
    return commands.findIndex(({ entry }) => texts.some((text) => entry.input.includes(text)))
  })
  return Math.max(...indexes)
}

const valueKey = ({ names, value }: Violation): string | null => (value === null ? null : `${names[0]} ${value}`)

/** A name that is written out counts before one with a star. */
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
