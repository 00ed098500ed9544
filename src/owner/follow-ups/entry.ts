/** Converts a due follow-up to a command, and finds the commands that must fail because of how they were sent. */
import { isInternal } from '../../app/command.ts'
import type { Entry } from '../../home/contract.ts'
import type { FollowUpFailure } from '../../home/follow-up-contract.ts'
import { type ErrorCode, errorTable } from '../../std/errors/error-table.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { digestOfJson } from '../../std/json/json-digest.ts'
import type { Command } from '../command.ts'
import { type RetryDecision, toDeadLetter } from '../failures/retry-policy.ts'
import { scopedId } from '../outcome.ts'
import { type DueFollowUp, keyOfFollowUp } from './due-queue.ts'

export function entryOfFollowUp(item: DueFollowUp, position: number, acceptedAt: number): Entry {
  const { row, checked } = item
  const { number, name, cause, dueAt, links, performed, failure, command, tenant, caller, input, traceparent } = row
  return {
    position,
    key: keyOfFollowUp(item),
    // The row ensures that a follow-up is applied once. Its id gets a scope of its own, so that no earlier command can have used it.
    id: scopedId(command, `${tenant} ${number}`, row.id),
    command,
    tenant,
    caller,
    input,
    digest: checked?.digest ?? digestOfJson(JSON.parse(input)),
    acceptedAt,
    attempts: failure === undefined ? 0 : (row.progress?.attempts ?? 0),
    kills: 0,
    suspect: false,
    traceparent,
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
  const lacksResult = definition?.perform !== undefined && followUp.performed === undefined
  const failure = followUp.failure ?? (lacksResult ? unperformedFailure(entry) : null)
  if (failure === null) return null
  const error = new HeadraceError((failure.code in errorTable ? failure.code : 'perform-failed') as ErrorCode, failure.message)
  return toDeadLetter(command, { ...entry, followUp: { ...followUp, failure } }, error, false)
}

const unperformedFailure = ({ command }: Entry): FollowUpFailure => ({
  code: 'perform-failed',
  message: `Command '${command}' had no perform when it was accepted. A redrive calls perform.`,
})
