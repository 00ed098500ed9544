/** What is due, and the app's schedules. */
import { Fragment } from 'preact'
import { useState } from 'preact/hooks'
import type { Agenda, FollowUpView } from '../../../link/follow-up-contract.ts'
import { formatCount } from '../../../std/text/format.ts'
import { type Confirmation, useConfirmation } from '../../components/confirm.tsx'
import { Badge, Card, PageHeading } from '../../components/layout.tsx'
import { Empty, Loaded, Notice } from '../../components/states.tsx'
import { get, post } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo, replaceRoute, type Route } from '../../state/route.ts'
import { formatRelative, formatTime, timeZone } from '../../format.ts'
import { Schedules } from './schedules.tsx'

const listedMax = 50

const allowPerform: Confirmation = {
  question: 'Allow calls of outside services?',
  consequence: 'Allow them only if this copy has replaced the original. Otherwise both would charge the same cards and send the same mail.',
  subjects: [],
  label: 'Allow',
  isDestructive: true,
  run: () => post('follow-ups/allow-perform').then(() => ({ tone: 'good', text: 'Outside services are called from now on.' })),
}

export function ScheduledPage({ parameters: { from = '' } }: { readonly parameters: Route['parameters'] }) {
  // The field has a date and a time without a zone, which `Date` reads in the browser's zone.
  const fromTime = Date.parse(from) >= 0 ? Date.parse(from) : undefined
  const resource = useResource(String(fromTime), 5_000, () => get<Agenda>('agenda', { from: fromTime, limit: listedMax }))
  const [ask, confirmation] = useConfirmation(resource.reload)
  const [openedAt] = useState(() => new Date(Date.now() - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 16))
  return (
    <>
      <PageHeading
        title="Scheduled"
        about={`Times are in your time zone, ${timeZone}.`}
        tools={
          <div class="actions">
            <label class="field inline">
              <span>From</span>
              <input
                type="datetime-local"
                value={from || openedAt}
                onChange={({ currentTarget: { value } }) => value !== '' && replaceRoute('scheduled', { from: value })}
              />
            </label>
            {from !== '' && (
              <a class="button" href={linkTo('scheduled')}>
                Now
              </a>
            )}
          </div>
        }
      />
      <Loaded resource={resource}>
        {({ schedules, followUps, more, total, isPerformPaused }) => (
          <>
            {isPerformPaused && (
              <Notice tone="warn">
                This home is a restored or moved copy, so no outside service is called.{' '}
                <button type="button" class="link" onClick={() => ask(allowPerform)}>
                  Allow the calls
                </button>
              </Notice>
            )}
            <Schedules schedules={schedules} from={fromTime ?? Date.now()} />
            <Card title="Follow-ups" about="Timers and outside calls that commands have sent, in the order in which they are due.">
              {followUps.length === 0 ? (
                <Empty icon="clock" title={total === 0 ? 'No follow-ups are waiting' : 'No follow-up is due from this time on'} />
              ) : (
                <FollowUpTable followUps={followUps} ask={ask} />
              )}
              {more && (
                <div class="card-foot">
                  The next {followUps.length} of {formatCount(total)}. Choose a later time to see more.
                </div>
              )}
            </Card>
          </>
        )}
      </Loaded>
      {confirmation}
    </>
  )
}

function FollowUpTable({ followUps, ask }: { readonly followUps: readonly FollowUpView[]; ask(confirmation: Confirmation): void }) {
  return (
    <table class="follow-ups">
      <thead>
        <tr>
          <th>Due</th>
          <th>Command</th>
          <th class="grows optional">Name or input</th>
          <th class="optional">Sent by</th>
          <th>State</th>
          <th>
            <span class="hidden">Action</span>
          </th>
        </tr>
      </thead>
      <tbody>
        {followUps.map((followUp) => {
          const { number, command, name, input, cause, tenant, state, dueAt, retryAt, attempts, lastFailure } = followUp
          return (
            <Fragment key={number}>
              <tr>
                <td>
                  {formatTime(retryAt ?? dueAt)} <span class="muted">{formatRelative(retryAt ?? dueAt)}</span>
                </td>
                <td class="mono">{command}</td>
                <td class="grows optional mono muted" title={input.slice(0, 1_000)}>
                  {name ?? input.slice(0, 200)}
                </td>
                <td class="optional mono">
                  {cause.schedule ??
                    ('id' in cause && <a href={linkTo('commands', { command: cause.command, id: cause.id, tenant })}>{cause.command}</a>)}
                </td>
                <td>{lastFailure === null ? <Badge tone="info">{state}</Badge> : <Badge tone="warn">failed {attempts}×</Badge>}</td>
                <td class="number">
                  {state === 'waiting' && (
                    <button type="button" class="button small" onClick={() => ask(cancellationOf(followUp))}>
                      Cancel
                    </button>
                  )}
                </td>
              </tr>
              {lastFailure !== null && (
                <tr class="reason">
                  <td colSpan={6}>{lastFailure.message}</td>
                </tr>
              )}
            </Fragment>
          )
        })}
      </tbody>
    </table>
  )
}

function cancellationOf({ number, command, name, id }: FollowUpView): Confirmation {
  return {
    question: 'Cancel this follow-up?',
    consequence: 'A cancelled follow-up is never applied. This cannot be undone.',
    subjects: [`${command} ${name ?? id}`],
    label: 'Cancel the follow-up',
    isDestructive: true,
    run: () => post(`follow-ups/${number}/cancel`).then(() => ({ tone: 'good', text: 'Cancelled 1 follow-up.' })),
  }
}
