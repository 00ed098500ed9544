/** The overview: whether all is well, what the owner is doing, and the nodes. */
import { useState } from 'preact/hooks'
import type { Activity, ActivitySample } from '../../../../link/history-contract.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { Choice, PageHeading } from '../../components/layout.tsx'
import { Loaded } from '../../components/states.tsx'
import { get } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { formatMs, formatNumber } from '../../format.ts'
import { RejectionCounts } from '../commands/rejected.tsx'
import { Chart, type ChartKind } from './chart.tsx'
import { Health } from './health.tsx'
import { HotKeys, Nodes, OwnerTime, Partitions, Queries, Watchers } from './tables.tsx'

const ranges = [1, 5, 15].map((minutes) => [minutes * 60_000, `${minutes} min`] as const)
const keptMs = 15 * 60_000
const formatWhole: ChartKind['format'] = (value) => (value == null ? '–' : formatCount(value))

const charts: readonly ChartKind[] = [
  {
    title: 'Commands a second',
    format: formatNumber,
    isStacked: true,
    series: [
      { label: 'committed', field: 'committed', colour: 'good' },
      { label: 'rejected', field: 'rejected', colour: 'warn' },
      { label: 'failed', field: 'failed', colour: 'bad' },
      { label: 'refused', field: 'refused', colour: 'other' },
    ],
  },
  {
    title: 'Latency',
    format: formatMs,
    isDuration: true,
    series: [
      { label: 'median', field: 'p50Ms', colour: 'accent' },
      { label: '99th percentile', field: 'p99Ms', colour: 'other', summary: 'highest' },
    ],
  },
  { title: 'Batch size', format: formatNumber, series: [{ label: 'commands per commit', field: 'batchSize', colour: 'accent' }] },
  {
    title: 'Backlog',
    format: formatWhole,
    series: [{ label: 'commands without an outcome', field: 'backlog', colour: 'accent', summary: 'now' }],
  },
  {
    title: 'Waiting room',
    format: formatWhole,
    series: [{ label: 'callers who wait for a batch', field: 'roomSize', colour: 'accent', summary: 'highest' }],
  },
  {
    title: 'Time in the waiting room',
    format: formatMs,
    isDuration: true,
    series: [{ label: 'longest wait', field: 'roomMs', colour: 'accent', summary: 'highest' }],
  },
]

export function OverviewPage() {
  const [rangeMs, setRangeMs] = useState(60_000)
  const activity = useResource('activity', 1_000, loadActivity)
  // One notice is enough, and no old report may claim that all is well.
  const isUnreachable = activity.error?.code === 'unreachable'
  return (
    <>
      <PageHeading title="Overview" tools={<Choice label="Time range" options={ranges} value={rangeMs} onChange={setRangeMs} />} />
      {!isUnreachable && <Health />}
      <Loaded resource={activity}>
        {({ samples, now }) => (
          <div class="charts">
            {charts.map((kind) => (
              <Chart key={kind.title} kind={kind} samples={samples} until={samples.at(-1)?.at ?? now} rangeMs={rangeMs} />
            ))}
          </div>
        )}
      </Loaded>
      <div class="columns wide-first">
        <div class="stack">
          {activity.data !== undefined && <OwnerTime {...activity.data} />}
          {!isUnreachable && <Nodes />}
          {!isUnreachable && activity.data?.missingPartitions && <Partitions missing={activity.data.missingPartitions} />}
        </div>
        {activity.data !== undefined && (
          <div class="stack">
            <HotKeys keys={activity.data.hotKeys} />
            {!isUnreachable && <RejectionCounts />}
            <Queries queries={activity.data.queries} />
            {!isUnreachable && <Watchers />}
          </div>
        )}
      </div>
    </>
  )
}

/** Requests only the new samples. The samples of an earlier owner stay, so that a failover shows as a gap. */
async function loadActivity(previous: Activity | undefined): Promise<Activity> {
  const known: readonly ActivitySample[] = previous?.samples ?? []
  const next = await get<Activity>('activity', { after: Math.ceil(known.at(-1)?.at ?? 0) })
  return { ...next, samples: [...known, ...next.samples].filter(({ at }) => at > next.now - keptMs && at <= next.now) }
}
