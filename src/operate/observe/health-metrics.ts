/**
 * The metrics on which the alerts in `docs/alerts.yml` are based. They are gauges of the current state. A counter would
 * restart with each new owner, and would need two scrapes to show a problem.
 *
 * The labels are named `app_name` and `node_name`, because Prometheus setups often use `app` and `node` as target
 * labels. Tenant names are exported only while commands are being refused.
 */
import { Gauge, type Registry } from 'prom-client'
import { type LimitMetrics, storageFaults, type HealthMetrics } from '../../link/health-contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'
import { listen } from '../../std/diagnostics.ts'
import { escapeForDisplay } from '../../std/text/escape.ts'

/** A disk is slow only if this many commits in a row were slow. The measurement expires `recentMs` after the last commit. */
const recentCommits = 3
const recentMs = 12_000
/** The maximum length of a label value that comes from a caller or a database, in UTF-16 code units. */
const labelUnitsMax = 100

const label = (text: string): string => escapeForDisplay(text.slice(0, labelUnitsMax))

/** The edge reports these two gauges itself while the owner does not respond. */
export const hasOwnerGauge = { name: 'headrace_has_owner', help: '1 while this node applies the commands, or reaches the node that does.' }
export const commitAgeGauge = {
  name: 'headrace_commit_age_seconds',
  help: 'How long the current commit has been running; 0 if there is none.',
}

type Series = readonly [value: number, labels?: Readonly<Record<string, string>>]

/** The label of a series that belongs to one partition of the app. The label `partition` is that of a topic. */
export const partitionLabel = 'app_partition'

/**
 * Pass null to `update` while the app is not running, to omit all of these gauges from the scrape. `eventRegistry` gets
 * the one gauge that is computed from the events of this process.
 */
export function createHealthGauges(
  registry: Registry,
  app: string,
  eventRegistry = registry,
): { update(health: HealthMetrics | null): void; close(): void } {
  const commits = { ms: [] as number[], at: 0 }
  const close = listen('headrace:batch', (event) => {
    if (event.app !== app) return
    commits.at = performance.now()
    if (commits.ms.push(event.commitMs) > recentCommits) commits.ms.shift()
  })
  const recentCommitMs = (): number =>
    commits.ms.length < recentCommits || performance.now() - commits.at > recentMs ? 0 : Math.min(...commits.ms)

  const updaters: ((health: HealthMetrics | null) => void)[] = []
  const gauge = (
    config: { name: string; help: string; labelNames?: string[]; registers?: Registry[] },
    read: (health: HealthMetrics) => readonly Series[],
  ): void => {
    const metric = new Gauge({ registers: [registry], ...config })
    updaters.push((health) => {
      metric.reset()
      // After `reset`, a gauge without labels would still be exported with the value 0.
      metric.remove({})
      for (const [value, labels = {}] of health === null ? [] : read(health)) metric.set(labels, value)
    })
  }
  const singleSeries = (value: number | null | undefined, divisor = 1): Series[] => (value == null ? [] : [[value / divisor]])

  gauge(
    {
      name: 'headrace_info',
      help: "Always 1. The labels give the app's name and, on a shared home, the node's name.",
      labelNames: ['app_name', 'node_name'],
    },
    ({ shared }) => [[1, { app_name: app, node_name: shared?.name ?? '' }]],
  )
  gauge({ name: 'headrace_owner', help: '1 on the node that applies the commands.' }, ({ owner }) => singleSeries(Number(owner !== null)))
  gauge(hasOwnerGauge, ({ hasOwner }) => singleSeries(Number(hasOwner)))
  gauge(
    {
      name: 'headrace_node_up',
      help: 'The state of each node as seen by this node; 0 for a node that stopped responding without a clean stop.',
      labelNames: ['node_name'],
    },
    ({ shared }) => shared?.nodes.map(({ name, isUp }) => [Number(isUp), { node_name: name }]) ?? [],
  )
  gauge({ name: 'headrace_home_silent_seconds', help: 'Time since a shared home last responded to this node.' }, ({ shared }) =>
    singleSeries(shared?.homeSilentMs, 1_000),
  )
  gauge(
    { name: 'headrace_home_connections_left', help: "Connections that a shared home's database server can still accept." },
    ({ shared }) => singleSeries(shared?.connectionsLeft),
  )
  gauge(
    {
      name: 'headrace_storage_trouble',
      help: '1 while writes fail: a disk is full, a server is out of connections or unavailable, or a file is locked.',
      labelNames: ['trouble'],
    },
    ({ troubles: problems }) => storageFaults.map((problem) => [Number(problems.includes(problem)), { trouble: problem }]),
  )
  gauge(
    {
      name: 'headrace_batch_age_seconds',
      help: 'How long the current batch has been running, including all attempts; 0 if there is none.',
    },
    ({ owner }) => singleSeries(owner?.batchMs, 1_000),
  )
  gauge(commitAgeGauge, ({ owner }) => singleSeries(owner?.commitMs, 1_000))
  gauge(
    {
      name: 'headrace_recent_commit_seconds',
      help: 'Duration of the fastest of the last three commits; 0 while idle.',
      registers: [eventRegistry],
    },
    ({ owner }) => singleSeries(owner && recentCommitMs(), 1_000),
  )
  gauge(
    {
      name: 'headrace_held_row_age_seconds',
      help: 'How long commands have waited for a row that another transaction has locked, for at most five tables.',
      labelNames: ['database', 'table'],
    },
    ({ owner }) => owner?.held.map(({ database, table, ms }) => [ms / 1_000, { database, table: label(table ?? '') }]) ?? [],
  )
  gauge(
    {
      name: 'headrace_oldest_unparked_age_seconds',
      help: 'Age of the oldest waiting command whose key is not blocked; 0 if there is none.',
    },
    ({ owner }) => singleSeries(owner?.unparkedMs, 1_000),
  )
  gauge({ name: 'headrace_waiting_room_callers', help: 'Callers whose requests wait for a place in a batch.' }, ({ owner }) =>
    singleSeries(owner?.room.size),
  )
  gauge(
    {
      name: 'headrace_waiting_room_oldest_seconds',
      help: 'How long the oldest request in the waiting room has waited; 0 if there is none.',
    },
    ({ owner }) => singleSeries(owner?.room.oldestMs, 1_000),
  )
  gauge({ name: 'headrace_log_behind_messages', help: 'Messages that are waiting in the log (Kafka).' }, ({ owner }) =>
    singleSeries(owner?.log?.behind),
  )
  gauge({ name: 'headrace_log_lag_seconds', help: 'Age of the oldest message that is being read from the log (RocketMQ).' }, ({ owner }) =>
    singleSeries(owner?.log?.lagMs, 1_000),
  )
  gauge(
    { name: 'headrace_log_trouble_seconds', help: 'How long commands could not be read from the log, or from a part of the log.' },
    ({ owner }) => singleSeries(owner?.log?.troubleMs, 1_000),
  )
  gauge(
    { name: 'headrace_refused_commands_per_second', help: 'Commands per second that the owner recently refused for lack of capacity.' },
    ({ owner }) => singleSeries(owner?.refusedPerSecond),
  )
  gauge(
    {
      name: 'headrace_rate_limited_commands_per_second',
      help: 'Commands per second that the owner recently refused because of a rate limit.',
    },
    ({ owner }) => singleSeries(owner?.limitedPerSecond),
  )
  gauge(
    {
      name: 'headrace_tenant_commands_per_second',
      help: 'Commands per second that the owner accepted and refused, for the five busiest tenants. Present only while the owner refuses commands.',
      labelNames: ['tenant', 'answer'],
    },
    ({ owner }) =>
      (owner === null || owner.refusedPerSecond + owner.limitedPerSecond === 0 ? [] : owner.greediest).flatMap(
        ({ tenant, takenPerSecond, refusedPerSecond }) => [
          [takenPerSecond, { tenant: label(tenant), answer: 'taken' }],
          [refusedPerSecond, { tenant: label(tenant), answer: 'refused' }],
        ],
      ),
  )
  gauge({ name: 'headrace_stored_follow_ups', help: 'Follow-ups in home, whether they are due or not.' }, ({ owner }) =>
    singleSeries(owner?.followUps.stored),
  )
  gauge({ name: 'headrace_due_follow_ups', help: 'Follow-ups that are due, and wait for their turn.' }, ({ owner }) =>
    singleSeries(owner?.followUps.due),
  )
  gauge({ name: 'headrace_follow_up_late_seconds', help: 'How long the first due follow-up has waited; 0 if none is due.' }, ({ owner }) =>
    singleSeries(owner?.followUps.lateMs, 1_000),
  )
  gauge(
    { name: 'headrace_perform_running_calls', help: 'Calls of perform that are running.', labelNames: ['command'] },
    ({ owner }) => owner?.followUps.performing.map(({ command, calls }) => [calls, { command }]) ?? [],
  )
  gauge(
    { name: 'headrace_perform_paused', help: '1 while perform is not called, because home is a restored or moved copy.' },
    ({ owner }) => singleSeries(owner?.followUps && Number(owner.followUps.isPerformPaused)),
  )
  const limitGauge = (name: string, help: string, read: (limit: LimitMetrics) => number | null): void =>
    gauge({ name, help, labelNames: ['limit'] }, ({ owner }) =>
      (owner?.limits ?? []).flatMap((each) => singleSeries(read(each)).map(([value]): Series => [value, { limit: each.limit }])),
    )
  limitGauge(
    'headrace_limit_used_ratio',
    'The fraction in use of the disk, of memory, and of each limit at which commands are refused.',
    ({ share }) => share,
  )
  limitGauge(
    'headrace_limit_reached_in_seconds',
    'Time until stored outcomes reach the limit at the recent rate; absent if they will not reach it.',
    ({ reachedInMs }) => reachedInMs && reachedInMs / 1_000,
  )
  limitGauge(
    'headrace_limit_near',
    '1 while the owner warns about the limit, because of its current usage or its forecast.',
    ({ isNear }) => Number(isNear),
  )
  // Only the owner's node reports the load of a partition, so that the series of all nodes add up.
  const partitionGauge = (name: string, help: string, read: (view: PartitionView, isOwn: boolean) => number | null): void =>
    gauge({ name, help, labelNames: [partitionLabel] }, ({ partitions = [], shared }) =>
      partitions.flatMap((view): Series[] => {
        const value = read(view, view.owner !== null && (shared === null || view.owner === shared.name))
        return value === null ? [] : [[value, { [partitionLabel]: String(view.partition) }]]
      }),
    )
  partitionGauge('headrace_partition_ready', '1 while this node can have commands applied in the partition.', ({ state }) =>
    Number(state === 'ready'),
  )
  partitionGauge('headrace_partition_owner', '1 on the node that owns the partition.', (_, isOwn) => Number(isOwn))
  partitionGauge('headrace_partition_backlog_commands', 'Accepted commands of the partition that have no outcome.', ({ backlog }, isOwn) =>
    isOwn ? backlog : null,
  )
  partitionGauge(
    'headrace_partition_commands_per_second',
    'Commands per second that the partition recently finished.',
    ({ perSecond }, isOwn) => (isOwn ? perSecond : null),
  )
  partitionGauge(
    'headrace_partition_skew_ratio',
    "The partition's rate divided by the mean of all partitions; absent while idle.",
    ({ skew }, isOwn) => (isOwn ? skew : null),
  )
  return {
    update: (health) => {
      for (const update of updaters) update(health)
    },
    close,
  }
}
