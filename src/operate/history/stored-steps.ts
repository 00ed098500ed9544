/** Converts what home stores of a follow-up to a step of its flow: a row, a waiting command, or an outcome. */
import type { Definition } from '../../app/definition.ts'
import type { Entry, Home } from '../../home/contract.ts'
import { type FollowUpCause, rootOf, type StoredFollowUp } from '../../home/follow-up-contract.ts'
import type { FoundStep } from '../../link/flow-contract.ts'
import type { CommandSummary } from '../../link/history-contract.ts'
import type { Backlog } from '../../owner/backlog/backlog.ts'
import type { LoadedFollowUps } from '../../owner/follow-ups/loaded-follow-ups.ts'
import { callerId } from '../../owner/outcome.ts'
import type { HistoryRecorder } from './recorder.ts'
import { shortened } from './summaries.ts'

export interface StepDependencies {
  readonly definition: Pick<Definition, 'commands' | 'partition'>
  readonly home: Home
  readonly backlog: Backlog
  readonly recorder: HistoryRecorder
  readonly loaded: Pick<LoadedFollowUps, 'stageOf'>
}

export const placeInFlow = (cause: FollowUpCause | undefined): Pick<FoundStep, 'root' | 'sender'> =>
  cause === undefined || cause.schedule !== undefined ? {} : { root: rootOf(cause), sender: cause.position }

export function stepOfRow({ command, id, key, cause, dueAt, due, progress, failure }: StoredFollowUp): FoundStep {
  const step = { command, id, key, at: dueAt, ...placeInFlow(cause) }
  const last = failure ?? progress?.lastFailure
  if (last === undefined) return { ...step, state: progress === undefined ? 'waiting' : 'running' }
  const retryAt = failure === undefined && due ? due : undefined
  return { ...step, state: 'failing', code: last.code, message: shortened(last.message), attempts: progress?.attempts, retryAt }
}

export function stepOfWaiting(entry: Entry, backlog: Pick<Backlog, 'retryAtOf'>, recorder: HistoryRecorder): FoundStep {
  const { command, id: ref, key, position, attempts, acceptedAt, followUp } = entry
  const step = { command, id: callerId(ref), ref, key, at: followUp?.dueAt ?? acceptedAt, ...placeInFlow(followUp?.cause) }
  const retryAt = backlog.retryAtOf(key)
  if (attempts === 0) return { ...step, state: retryAt === undefined ? 'waiting' : 'blocked' }
  const last = recorder.attemptsOf(ref, position).at(-1)
  return { ...step, state: 'failing', code: last?.code, message: shortened(last?.message), attempts, retryAt: retryAt ?? undefined }
}

/** `deadLetters` has the positions of the failed commands whose dead letters have not been dropped. */
export function stepOfOutcome(summary: CommandSummary, deadLetters: Pick<ReadonlySet<number>, 'has'>): FoundStep {
  const { command, id, ref, position, status, at, code } = summary
  const failed = deadLetters.has(position) ? 'dead' : 'dropped'
  // A stored outcome does not show whether the code came from a handler. A cancel is the usual cause.
  const state = status === 'failed' ? failed : status === 'rejected' && code === 'cancelled' ? code : status
  return { command, id, ref, position, at, state, code: code ?? undefined }
}

export async function stepsOfOutcomes(home: Home, summaries: readonly CommandSummary[]): Promise<FoundStep[]> {
  const failed = summaries.filter(({ status }) => status === 'failed').map(({ position }) => position)
  const deadLetters = failed.length === 0 ? new Set<number>() : await home.deadLetterBytes(failed)
  return summaries.map((summary) => stepOfOutcome(summary, deadLetters))
}
