/** A list of follow-ups, with the actions that each of them allows. */
import { Fragment } from 'preact'
import type { FollowUpView } from '../../../../link/follow-up-contract.ts'
import type { Confirmation } from '../../components/confirm.tsx'
import { Badge } from '../../components/layout.tsx'
import { post } from '../../state/api.ts'
import { linkTo } from '../../state/route.ts'
import { formatRelative, formatTime } from '../../format.ts'

export const listedMax = 50

export function FollowUpTable({ followUps, ask }: { readonly followUps: readonly FollowUpView[]; ask(confirmation: Confirmation): void }) {
  return (
    <table class="follow-ups">
      <thead>
        <tr>
          <th>Due</th>
          <th>Command</th>
          <th class="grows">Key</th>
          <th class="grows optional">Name or input</th>
          <th class="optional minor">Sent by</th>
          <th>State</th>
          <th>
            <span class="hidden">Actions</span>
          </th>
        </tr>
      </thead>
      <tbody>
        {followUps.map((followUp) => {
          const { number, command, key, name, input, cause, tenant, state, dueAt, retryAt, attempts, lastFailure } = followUp
          const button = (text: string, confirmationOf: (followUp: FollowUpView) => Confirmation) => (
            <button type="button" class="button small" onClick={() => ask(confirmationOf(followUp))}>
              {text}
            </button>
          )
          return (
            <Fragment key={number}>
              <tr>
                <td>
                  {formatTime(retryAt ?? dueAt)} <span class="muted">{formatRelative(retryAt ?? dueAt)}</span>
                </td>
                <td class="mono">{command}</td>
                <td class="grows mono" title={key}>
                  {key === undefined ? '–' : <a href={linkTo('commands', { key })}>{key}</a>}
                </td>
                <td class="grows optional mono muted" title={input.slice(0, 1_000)}>
                  {name ?? input.slice(0, 200)}
                </td>
                <td class="optional minor mono">
                  {cause.schedule ??
                    ('id' in cause && <a href={linkTo('commands', { command: cause.command, id: cause.id, tenant })}>{cause.command}</a>)}
                </td>
                <td>{lastFailure === null ? <Badge tone="info">{state}</Badge> : <Badge tone="warn">failed {attempts}×</Badge>}</td>
                <td class="number">
                  {state === 'waiting' && button('Cancel', cancellationOf)}
                  {retryAt !== null && (
                    <>
                      {button('Retry now', retryOf)} {button('Give up', givingUpOf)}
                    </>
                  )}
                </td>
              </tr>
              {lastFailure !== null && (
                <tr class="reason">
                  <td colSpan={7}>{lastFailure.message}</td>
                </tr>
              )}
            </Fragment>
          )
        })}
      </tbody>
    </table>
  )
}

const actionOn = (
  { number, command, key, name, id }: FollowUpView,
  action: string,
  text: string,
): Pick<Confirmation, 'subjects' | 'run'> => ({
  subjects: [`${command} ${name ?? key ?? id}`],
  run: () => post(`follow-ups/${number}/${action}`).then(() => ({ tone: 'good', text })),
})

const cancellationOf = (followUp: FollowUpView): Confirmation => ({
  question: 'Cancel this follow-up?',
  consequence: 'A cancelled follow-up is never applied. This cannot be undone.',
  label: 'Cancel the follow-up',
  isDestructive: true,
  ...actionOn(followUp, 'cancel', 'Cancelled 1 follow-up.'),
})

const retryOf = (followUp: FollowUpView): Confirmation => ({
  question: 'Call the service again now?',
  consequence: 'The call has the same id as the earlier calls, and counts as an attempt.',
  label: 'Retry the call',
  isDestructive: false,
  ...actionOn(followUp, 'retry', 'The call is due now.'),
})

const givingUpOf = (followUp: FollowUpView): Confirmation => ({
  question: 'Give up this call?',
  consequence:
    "The service may have done the work even though the calls failed, so check there first. The command's onPerformFailed runs if it has one. Otherwise the follow-up becomes a dead letter.",
  label: 'Give up the call',
  isDestructive: true,
  ...actionOn(followUp, 'give-up', 'Gave up 1 call.'),
})
