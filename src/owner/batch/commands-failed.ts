/** The error with which an attempt of a batch names its failing commands. */
import type { Command } from '../command-state.ts'

export interface Failure {
  readonly command: Command
  readonly error: unknown
}

export class CommandsFailed extends Error {
  readonly failures: readonly Failure[]
  constructor(failures: readonly Failure[]) {
    super('Some commands of the batch failed')
    this.name = 'CommandsFailed'
    this.failures = failures
  }
}
