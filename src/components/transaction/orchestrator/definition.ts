/**
 * The definition that an orchestrator executes: a saga, a TCC transaction or a three-phase commit. Each definition
 * consists of data and a `drive` function.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { runNamePattern } from './log-contract.ts'
import { isStorable } from '../../../std/text/storable-text.ts'
import { checkNames } from '../../../std/options/bounds.ts'
import type { RunError, RunState } from './journal.ts'
import type { OwnedRun } from './owned-run.ts'

export type RunKind = 'saga' | 'tcc' | 'three-phase'

export interface RunFinish {
  readonly status: 'completed' | 'undone'
  /** The error that caused the run to be undone. Null if the run completed. */
  readonly error: RunError | null
}

export interface RunDefinition<Name extends string = string, Input = unknown, Results = unknown> {
  readonly kind: RunKind
  readonly name: Name
  /** The name that identifies this definition in the saga log: the kind, a slash and the name. */
  readonly storedName: string
  readonly input: StandardSchemaV1<unknown, Input>
  /**
   * Continues the run from the state in its journal until the run ends. Throws `ParkRun` if the run needs an operator,
   * and `RunLeft` if this process must stop working on the run.
   */
  drive(run: OwnedRun): Promise<RunFinish>
  /** Returns the results of a completed run. */
  results(state: RunState): Results
}

/** The names of steps and participants are restricted because they are used in HTTP headers and idempotency keys. */
const branchPattern = /^[a-zA-Z][a-zA-Z0-9_-]{0,39}$/
const branchesMax = 100

export function checkBranch(owner: string, name: unknown, others: readonly string[]): asserts name is string {
  if (typeof name !== 'string' || !branchPattern.test(name)) {
    throw new HeadraceError(
      'saga-invalid',
      `${JSON.stringify(name)} in ${owner} is not a valid name: use 1 to 40 letters, digits, dashes and underscores, starting with a letter.`,
    )
  }
  if (others.includes(name)) throw new HeadraceError('saga-invalid', `Two parts of ${owner} are named '${name}'.`)
  if (others.length >= branchesMax) throw new HeadraceError('saga-invalid', `${owner} has more than ${branchesMax} parts.`)
}

export function checkFunction(owner: string, name: string, value: unknown): void {
  if (typeof value !== 'function') throw new HeadraceError('saga-invalid', `${owner} needs a function ${name}.`)
}

/** Throws 'saga-invalid', for example if the caller passed the definition's name instead. */
export function checkDefinition(method: string, definition: { readonly storedName: string }): void {
  if (typeof definition?.storedName === 'string') return
  const hint = typeof definition === 'string' ? ', not its name' : ''
  throw new HeadraceError('saga-invalid', `${method} takes the definition that defineSaga, defineTcc or defineThreePhase returned${hint}.`)
}

export function checkKeys(owner: string, value: unknown, knownKeys: readonly string[]): void {
  if (typeof value !== 'object' || value === null) throw new HeadraceError('saga-invalid', `${owner} must be an object.`)
  checkNames(owner, value, knownKeys)
}

/** Throws 'saga-invalid' if the name or the input schema is invalid. */
export function storedName(kind: RunKind, name: unknown, input: unknown): string {
  const stored = `${kind}/${String(name)}`
  if (typeof name !== 'string' || !runNamePattern.test(stored) || !isStorable(stored)) {
    throw new HeadraceError(
      'saga-invalid',
      `${JSON.stringify(name)} is not a valid name for a ${kind}: use 1 to 64 letters, digits, dots, dashes and underscores, starting with a letter.`,
    )
  }
  if (typeof input !== 'object' && typeof input !== 'function')
    throw new HeadraceError('saga-invalid', `The ${kind} '${name}' needs input: any Standard Schema.`)
  if (input === null || !('~standard' in input))
    throw new HeadraceError('saga-invalid', `The input of the ${kind} '${name}' is not a Standard Schema.`)
  return stored
}
