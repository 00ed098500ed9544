/** Converts a due follow-up to a command, and finds the commands that must fail because of how they were sent. */
import { type AnyCommand, isInternal } from '../../app/command.ts'
import type { DeadLetter, Entry } from '../../home/contract.ts'
import { type FollowUpFailure, type FollowUpOrigin, type StoredFollowUp, substituteKeyOf } from '../../home/follow-up-contract.ts'
import { type ErrorCode, errorTable } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import type { Command } from '../command-state.ts'
import { type RetryDecision, toDeadLetter } from '../failures/retry-policy.ts'
import { scopedId } from '../outcome.ts'
import { type DueFollowUp, keyOfFollowUp } from './due-queue.ts'

/** The row ensures that a follow-up is applied once. Its id gets a scope of its own, so that no earlier command can have used it. */
export const scopedIdOf = ({ command, tenant, number, id }: Pick<StoredFollowUp, 'command' | 'tenant' | 'number' | 'id'>): string =>
  scopedId(command, `${tenant} ${number}`, id)

export function entryOfFollowUp(item: DueFollowUp, definition: AnyCommand | undefined, position: number, acceptedAt: number): Entry {
  const { row, checked } = item
  const { command, tenant, caller, input, traceparent } = row
  const { attempts, followUp } = stateOf(row, definition)
  return {
    position,
    key: keyOfFollowUp(item),
    id: scopedIdOf(row),
    command,
    tenant,
    caller,
    input,
    digest: checked?.digest ?? digestOfJson(JSON.parse(input)),
    acceptedAt,
    attempts,
    kills: 0,
    suspect: false,
    traceparent,
    followUp,
  }
}

/** Returns what a row passes on to its command. If `onPerformFailed` can take the row's failure, the command has not failed. */
export function stateOf(row: StoredFollowUp, definition: AnyCommand | undefined): Pick<Entry, 'attempts' | 'followUp'> {
  const { number, name, cause, dueAt, links, performed, failure, performError, progress } = row
  if (failure !== undefined && performError !== undefined && definition?.handlesPerformFailure === true)
    return { attempts: 0, followUp: { number, name, cause, dueAt, links, performError } }
  return {
    attempts: failure === undefined ? 0 : (progress?.attempts ?? 0),
    followUp: { number, name, cause, dueAt, links, performed, failure },
  }
}

/** Returns the decision to make a command a dead letter without running it, or null if the command may run. */
export function decideUnapplicable(command: Command): RetryDecision | null {
  const { entry, definition } = command
  const { followUp } = entry
  if (followUp === undefined) {
    if (definition === null || !isInternal(definition)) return null
    const error = new HeadraceError('command-unknown', `A caller has sent '${entry.command}', which only the app itself may send.`)
    return toDeadLetter(command, entry, error, false)
  }
  const failure = followUp.failure ?? (definition === null ? null : missingResultFailure(entry, followUp, definition))
  if (failure === null) return null
  const error = new HeadraceError((failure.code in errorTable ? failure.code : 'perform-failed') as ErrorCode, failure.message)
  const blocks = definition?.options.onDeadLetter === 'block' && entry.key !== substituteKeyOf(followUp)
  const keepsPlace = (blocks && definition.perform !== undefined && followUp.performed === undefined) || undefined
  const origin = { ...followUp, performError: undefined, keepsPlace }
  const attempts = followUp.performError?.attempts ?? entry.attempts
  const decision = toDeadLetter(command, { ...entry, attempts, followUp: { ...origin, failure } }, error, blocks)
  if (!blocks) return decision
  // Without `failure`, a redrive parks the command at its old position, and unblocks the key.
  return { ...decision, deadLetter: { ...(decision.deadLetter as DeadLetter), followUp: { ...origin, links: 0, failure: undefined } } }
}

/** Another version of the app may have accepted the command, with other handlers. */
function missingResultFailure(
  { command }: Entry,
  { performed, performError }: FollowUpOrigin,
  definition: AnyCommand,
): FollowUpFailure | null {
  if (performError !== undefined) return definition.handlesPerformFailure === true ? null : performError
  if (definition.perform === undefined || performed !== undefined) return null
  return { code: 'perform-failed', message: `Command '${command}' had no perform when it was accepted. A redrive calls perform.` }
}
