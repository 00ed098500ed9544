/** Publishes batches, outcomes, dead letters, retries and refusals on the diagnostics channels. */
import type { Entry, StoredOutcome } from '../home/contract.ts'
import type { CommandAddress } from '../link/contract.ts'
import { publish } from '../std/diagnostics.ts'
import type { HeadraceError } from '../std/errors/errors.ts'
import type { BatchResult } from './batch/batch.ts'
import { followUpRejectionCode } from './outcome.ts'

export function reportBatch(app: string, { outcomes, repeated, dead, times }: BatchResult, ms: number): void {
  const now = performance.now()
  publish('headrace:batch', () => ({
    app,
    commands: outcomes.size,
    ms,
    ...times,
    outcomes,
    repeated,
    waitMs: Math.max(0, ...[...outcomes.keys()].map(({ takenAt }) => now - ms - takenAt)),
  }))
  for (const [command, outcome] of outcomes) {
    publish('headrace:outcome', () => ({
      app,
      command: command.entry.command,
      status: outcome.status,
      code: codeOf(outcome),
      ms: now - command.takenAt,
      repeated: repeated.has(command),
    }))
    const code = followUpRejectionCode(command.entry, outcome)
    if (code !== null && !repeated.has(command))
      publish('headrace:follow-up-rejected', () => ({ app, command: command.entry.command, code }))
  }
  for (const { command, key, id, position, code, message, stack } of dead)
    publish('headrace:dead-letter', () => ({ app, command, key, id, position, code, message, stack }))
}

export function reportRetry(app: string, commands: number, strategy: 'whole' | 'split' | 'alone', error: unknown): void {
  publish('headrace:retry', () => ({ app, commands, way: strategy, error }))
}

export function reportRefusal(app: string, { command, tenant, id }: CommandAddress, { code, message }: HeadraceError): void {
  publish('headrace:admission', () => ({ app, command, answer: code, refused: { tenant, id, reason: message } }))
}

function codeOf({ status, body }: StoredOutcome): string | null {
  return status === 'committed' ? null : ((JSON.parse(body) as { code?: string }).code ?? null)
}

declare module '../std/diagnostics.ts' {
  interface DiagnosticEvents {
    /** A batch was applied. `waitMs` is the time that its oldest command waited in the queue. */
    'headrace:batch': {
      readonly app: string
      readonly commands: number
      readonly ms: number
      readonly loadMs: number
      readonly decideMs: number
      readonly saveMs: number
      readonly commitMs: number
      readonly waitMs: number
      /** The outcome of each command in the batch. `repeated` contains the commands that already had an outcome before this batch. */
      readonly outcomes: ReadonlyMap<{ readonly entry: Entry; readonly takenAt: number }, StoredOutcome>
      readonly repeated: ReadonlySet<{ readonly entry: Entry }>
    }
  }
}
