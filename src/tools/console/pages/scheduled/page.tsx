/** What is due and the app's schedules, or the follow-ups that match a search. */
import { useState } from 'preact/hooks'
import type { Agenda } from '../../../../link/follow-up-contract.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { type Confirmation, useConfirmation } from '../../components/confirm.tsx'
import { Card, PageHeading } from '../../components/layout.tsx'
import { Empty, Loaded, Notice } from '../../components/states.tsx'
import { get, post } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo, replaceRoute, type Route } from '../../state/route.ts'
import { timeZone } from '../../format.ts'
import { TextFilter } from '../commands/filters.tsx'
import { Schedules } from './schedules.tsx'
import { type Filter, SearchResults } from './search.tsx'
import { FollowUpTable, listedMax } from './table.tsx'

const allowPerform: Confirmation = {
  question: 'Allow calls of outside services?',
  consequence: 'Allow them only if this copy has replaced the original. Otherwise both would charge the same cards and send the same mail.',
  subjects: [],
  label: 'Allow',
  isDestructive: true,
  run: () => post('follow-ups/allow-perform').then(() => ({ tone: 'good', text: 'Outside services are called from now on.' })),
}

export function ScheduledPage({ parameters: { from = '', key, name, command } }: { readonly parameters: Route['parameters'] }) {
  const filter: Filter = { key, name, command }
  const isSearch = Boolean(key || name || command)
  const change = (field: keyof Filter) => (value: string) => replaceRoute('scheduled', { ...filter, [field]: value })
  return (
    <>
      <PageHeading title="Scheduled" about={`Times are in your time zone, ${timeZone}.`} tools={!isSearch && <StartTime from={from} />} />
      <search class="filters even">
        <TextFilter label="Key" hint="Any key" value={key} onChange={change('key')} />
        <TextFilter label="Name" hint="Any name" value={name} onChange={change('name')} />
        <TextFilter label="Command" hint="Any command" value={command} onChange={change('command')} />
      </search>
      {isSearch ? <SearchResults filter={filter} /> : <DueFrom from={from} />}
    </>
  )
}

function StartTime({ from }: { readonly from: string }) {
  const [openedAt] = useState(() => new Date(Date.now() - new Date().getTimezoneOffset() * 60_000).toISOString().slice(0, 16))
  return (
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
  )
}

function DueFrom({ from }: { readonly from: string }) {
  // The field has a date and a time without a zone, which `Date` reads in the browser's zone.
  const fromTime = Date.parse(from) >= 0 ? Date.parse(from) : undefined
  const resource = useResource(String(fromTime), 5_000, () => get<Agenda>('agenda', { from: fromTime, limit: listedMax }))
  const [ask, confirmation] = useConfirmation(resource.reload)
  return (
    <>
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
                  The next {followUps.length} of {formatCount(total)}. Search, or choose a later time, to see more.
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
