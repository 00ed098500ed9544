/** The follow-ups that their handlers have rejected: the list under Commands, and the counts on the overview. */
import type { RejectedFollowUp, RejectionList } from '../../../../link/history-contract.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { Badge, Card, RelativeTime } from '../../components/layout.tsx'
import { Empty, Loaded } from '../../components/states.tsx'
import { get, withParameters } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo, linkToCommand } from '../../state/route.ts'
import { formatTime } from '../../format.ts'
import { type Filter, rejectedFollowUp } from './filters.tsx'

const path = 'commands/rejected-follow-ups'
const listLength = 100
const overviewKindsMax = 5

/** `isHeld` returns true while the rows must not move. */
export function RejectedFollowUps({ filter, isHeld }: { readonly filter: Filter; isHeld(): boolean }) {
  const resource = useResource<RejectionList>(withParameters('', filter), 2_000, async (previous) => {
    if (previous !== undefined && isHeld()) return previous
    const list = await get<RejectionList>(path, { ...filter, status: null, limit: listLength })
    return previous !== undefined && isHeld() ? previous : list
  })
  return (
    <Loaded resource={resource}>
      {(list) => (
        <>
          {list.followUps.length > 0 ? (
            <RejectionTable followUps={list.followUps} />
          ) : (
            <Empty icon="search" title="No rejected follow-up matches" />
          )}
          <p class="card-foot">
            <span>
              {filter.code && (
                <>
                  Only the code {filter.code}. <a href={linkTo('commands', { ...filter, code: null })}>Show all codes</a>.{' '}
                </>
              )}
              {periodOf(list)} An owner keeps the latest 50 for each command and code. To keep each rejection as a dead letter, give the
              command <code>onRejected: 'dead-letter'</code>.
            </span>
          </p>
        </>
      )}
    </Loaded>
  )
}

const periodOf = ({ since, missingPartitions = [] }: RejectionList): string =>
  `Since the owner started (${formatTime(since)}).${missingPartitions.length > 0 ? ` These partitions do not respond: ${missingPartitions.join(', ')}.` : ''}`

function RejectionTable({ followUps }: { readonly followUps: readonly RejectedFollowUp[] }) {
  return (
    <table class="commands">
      <thead>
        <tr>
          <th>Time</th>
          <th>Command</th>
          <th class="grows">Sent by</th>
          <th class="grows optional">Key</th>
          <th class="status">Code</th>
        </tr>
      </thead>
      <tbody>
        {followUps.map(({ ref, at, command, cause, key, code, detail }) => (
          <tr key={ref}>
            <td class="muted">{formatTime(at).replace('Today ', '')}</td>
            <td class="mono">
              <a class="row-link" href={linkToCommand(ref)} title={detail ?? undefined}>
                {command}
              </a>
            </td>
            <td class="grows mono">
              {cause.schedule === undefined ? cause.command : 'the schedule'} <span class="muted">{cause.schedule ?? cause.id}</span>
            </td>
            <td class="grows optional mono muted">{key}</td>
            <td class="short">
              <Badge tone="warn">{code}</Badge>
            </td>
          </tr>
        ))}
      </tbody>
    </table>
  )
}

/** A rejection is often ordinary business, so this card is no alarm. */
export function RejectionCounts() {
  const { data } = useResource('rejections', 5_000, () => get<RejectionList>(path, { limit: 1 }))
  if (!data?.kinds.length) return null
  const all = <a href={linkTo('commands', { status: rejectedFollowUp })}>Show all</a>
  return (
    <Card title="Rejected follow-ups" about={periodOf(data)} tools={all}>
      <table>
        <thead>
          <tr>
            <th class="grows">Command and code</th>
            <th class="number">Count</th>
            <th class="number optional">Last</th>
          </tr>
        </thead>
        <tbody>
          {data.kinds.slice(0, overviewKindsMax).map(({ command, code, count, lastAt }) => (
            <tr key={`${command}/${code}`}>
              <td class="grows mono">
                <a href={linkTo('commands', { status: rejectedFollowUp, command, code })} title={code}>
                  {command} <br />
                  <span class="muted">{code}</span>
                </a>
              </td>
              <td class="number">{formatCount(count)}</td>
              <td class="number optional">
                <RelativeTime at={lastAt} />
              </td>
            </tr>
          ))}
        </tbody>
      </table>
    </Card>
  )
}
