/**
 * Prometheus metrics. They are built from diagnostic events (see `std/diagnostics.ts`), and from the state of the app
 * at the time of a scrape.
 *
 * Each app has a separate registry. Metric names begin with `headrace_` and end with the unit. Label values are names
 * that the app defines, and never input from a caller. The only exception is tenant names while commands are being
 * refused (see `health-metrics.ts`).
 */
import { Gauge, Registry } from 'prom-client'
import { type DiagnosticEvents, listen } from '../../std/diagnostics.ts'
import type { OwnerStatus } from '../../link/contract.ts'
import type { HealthMetrics } from '../../link/health-contract.ts'
import type { AppEventName } from './app-events.ts'
import { addUtilizationMetrics } from './utilization.ts'
import { type CacheStats, listenToCache } from './cache-metrics.ts'
import { addProcessMetrics } from './process-metrics.ts'
import { listenToQueues } from './queue-metrics.ts'
import { listenToSagas } from './saga-metrics.ts'
import { Counters, Histograms } from './counters-and-histograms.ts'
import { listenToTransactions } from './transaction-metrics.ts'
import { createHealthGauges, partitionLabel } from './health-metrics.ts'

export interface MetricsSource {
  readonly name: string
  readonly commands: { keys(): Iterable<string> }
  readonly queries: { keys(): Iterable<string> }
  readonly options: { readonly batchCommandsMax: number }
}

export interface Metrics {
  /** The app's registry. Users can register their own metrics in it, next to Headrace's metrics. */
  readonly registry: Registry
  /**
   * Returns a JSON list that can be merged with those of other processes. Queue depths are polled during the wait for
   * the status.
   */
  collectJson(
    status: OwnerStatus | Promise<OwnerStatus>,
    health?: HealthMetrics | Promise<HealthMetrics | undefined> | undefined,
  ): Promise<string>
  close(): void
}

const durations = [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60]
const sizes = [1, 2, 4, 8, 16, 32, 64, 128, 256, 512, 1024, 2048, 4096]

/**
 * `partition` is given in the process of a partition. Its series then get that label, because a counter that is summed
 * over several processes would fall when one of them exits. The node's agent reports the state of the whole node.
 */
export function createMetrics(source: MetricsSource, partition?: number): Metrics {
  const registry = new Registry()
  const stateRegistry = partition === undefined ? registry : new Registry()
  if (partition !== undefined) registry.setDefaultLabels({ [partitionLabel]: String(partition) })
  addProcessMetrics(registry, { samplesLag: partition === undefined })
  addUtilizationMetrics(registry, 'owner')
  const cache = listenToCache(registry, source.name, durations)
  const healthGauges = createHealthGauges(stateRegistry, source.name, registry)
  const queues = listenToQueues(registry, durations)
  const closers = [
    healthGauges.close,
    ...listenToEvents(registry, source),
    listenToLocks(registry),
    ...listenToTransactions(registry, durations),
    ...queues.closers,
    ...listenToSagas(registry, durations),
    cache.close,
  ]
  const updateStateGauges = stateGauges(stateRegistry)
  new Gauge({ name: 'headrace_batch_commands_max', help: 'Maximum number of commands in one batch.', registers: [stateRegistry] }).set(
    source.options.batchCommandsMax,
  )
  // This gauge lets a consumer of the metrics detect that the node's counters have been reset.
  new Gauge({ name: 'headrace_start_time_seconds', help: 'When the owner was started, in seconds since 1970.', registers: [registry] }).set(
    Date.now() / 1_000,
  )
  return {
    registry,
    collectJson: (pendingStatus, pendingHealth) =>
      queues.withDepths(async () => {
        const [status, health] = await Promise.all([Promise.resolve(pendingStatus), Promise.resolve(pendingHealth)])
        updateStateGauges(status)
        healthGauges.update(health ?? null)
        const stats = partition === undefined ? (status.cache ?? undefined) : undefined
        cache.update(stats as CacheStats | undefined, health?.partitions !== undefined)
        return JSON.stringify(await registry.getMetricsAsJSON())
      }),
    close: () => {
      for (const close of closers.splice(0)) close()
    },
  }
}

function listenToEvents(registry: Registry, source: MetricsSource): (() => void)[] {
  // Each partition also has the built-in command of `app/cancel-command.ts`.
  const commands = new Set([...source.commands.keys(), 'headrace:cancel'])
  const queries = new Set(source.queries.keys())
  // A name that the app does not define is arbitrary input from a caller, so it must not create a new series.
  const command = (name: string): string => (commands.has(name) ? name : 'unknown')
  const query = (name: string): string => (queries.has(name) ? name : 'unknown')
  const on = <Name extends AppEventName>(name: Name, listener: (event: DiagnosticEvents[Name]) => void): (() => void) =>
    listen(name, (event) => {
      if (event.app === source.name) listener(event)
    })

  const admissions = new Counters(
    registry,
    'headrace_admissions_total',
    'Commands received, by answer: taken, or the error code of the refusal. A command that was accepted and later refused counts under both.',
    ['command', 'answer'],
  )
  const outcomes = new Counters(registry, 'headrace_outcomes_total', 'Outcomes returned, including repeated outcomes.', [
    'command',
    'status',
  ])
  const rejections = new Counters(registry, 'headrace_rejections_total', "Rejections by the app's business rules, by code.", [
    'command',
    'code',
  ])
  const followUpRejections = new Counters(
    registry,
    'headrace_rejected_follow_ups_total',
    'Follow-ups and scheduled commands that their handlers rejected, by code. No caller receives these rejections.',
    ['command', 'code'],
  )
  const repeats = new Counters(
    registry,
    'headrace_repeated_outcomes_total',
    'Stored outcomes that were returned again for a repeated id.',
    ['command'],
  )
  const commandTime = new Histograms(
    registry,
    'headrace_command_duration_seconds',
    'Time from acceptance to the outcome.',
    ['command', 'status'],
    durations,
  )
  const ownerTime = new Counters(
    registry,
    'headrace_command_owner_seconds_total',
    "Time that the owner spent in a command's handlers and their statements, including failed attempts.",
    ['command'],
  )
  const roundTrips = new Counters(
    registry,
    'headrace_command_round_trips_total',
    "Round trips to database servers for a command's handlers. A shared round trip is divided among its commands.",
    ['command'],
  )
  const fallbacks = new Counters(
    registry,
    'headrace_command_fallbacks_total',
    'Times that a command with tables could not be batched fully, by reason.',
    ['command', 'reason'],
  )
  const batchSize = new Histograms(registry, 'headrace_batch_size_commands', 'Commands in a batch.', [], sizes)
  const batchTime = new Histograms(registry, 'headrace_batch_duration_seconds', 'Time to apply a batch.', [], durations)
  const phaseTime = new Histograms(
    registry,
    'headrace_batch_phase_duration_seconds',
    'Duration of each phase of a batch.',
    ['phase'],
    durations,
  )
  const queueWait = new Histograms(registry, 'headrace_queue_wait_seconds', 'Wait time of the oldest command in a batch.', [], durations)
  const retries = new Counters(
    registry,
    'headrace_batch_retries_total',
    'Batches that failed and were retried: as a whole, split, or as a single command.',
    ['way'],
  )
  const conflicts = new Counters(
    registry,
    'headrace_row_conflicts_total',
    'Times that a command was postponed because another transaction had locked its rows.',
    ['command'],
  )
  const dead = new Counters(
    registry,
    'headrace_dead_lettered_commands_total',
    'Commands that were dead-lettered, by the code of their error.',
    ['command', 'code'],
  )
  const performCalls = new Counters(
    registry,
    'headrace_perform_calls_total',
    'Calls of perform that have ended, by outcome: ok, or the error code of the failure.',
    ['command', 'outcome'],
  )
  const performTime = new Histograms(
    registry,
    'headrace_perform_duration_seconds',
    'Duration of a call of perform.',
    ['command'],
    durations,
  )
  const appendTime = new Histograms(registry, 'headrace_append_duration_seconds', 'Time to write waiting commands to home.', [], durations)
  const appended = new Counters(registry, 'headrace_appended_commands_total', 'Waiting commands that were written to home.', [])
  const queryTime = new Histograms(registry, 'headrace_query_duration_seconds', 'Duration of a query.', ['query', 'ok'], durations)
  const recoveryTime = new Histograms(registry, 'headrace_recovery_duration_seconds', 'Duration of recovery at startup.', [], durations)
  const redone = new Counters(registry, 'headrace_recovery_redone_batches_total', 'Batches that recovery applied to a database.', [])
  const notices = new Counters(registry, 'headrace_notices_total', 'Notices to the operator, by level; see the log.', ['level'])

  return [
    on('headrace:admission', (event) => admissions.add(1, command(event.command), event.answer)),
    on('headrace:outcome', (event) => {
      const name = command(event.command)
      outcomes.add(1, name, event.status)
      if (event.status === 'rejected') rejections.add(1, name, event.code ?? 'none')
      if (event.repeated) repeats.add(1, name)
      else commandTime.observe(event.ms / 1_000, name, event.status)
    }),
    on('headrace:follow-up-rejected', (event) => followUpRejections.add(1, command(event.command), event.code)),
    on('headrace:batch', (event) => {
      batchSize.observe(event.commands)
      batchTime.observe(event.ms / 1_000)
      phaseTime.observe(event.loadMs / 1_000, 'load')
      phaseTime.observe(event.decideMs / 1_000, 'decide')
      phaseTime.observe(event.saveMs / 1_000, 'save')
      phaseTime.observe(event.commitMs / 1_000, 'commit')
      queueWait.observe(event.waitMs / 1_000)
    }),
    on('headrace:costs', (event) => {
      for (const cost of event.costs) {
        const name = command(cost.command)
        ownerTime.add(cost.ms / 1_000, name)
        roundTrips.add(cost.roundTrips, name)
        for (const { reason, count } of cost.fallbacks) fallbacks.add(count, name, reason)
      }
    }),
    on('headrace:retry', (event) => retries.add(1, event.way)),
    on('headrace:conflict', (event) => conflicts.add(1, command(event.command))),
    on('headrace:dead-letter', (event) => dead.add(1, command(event.command), event.code)),
    on('headrace:perform', (event) => {
      performCalls.add(1, command(event.command), event.failure?.code ?? 'ok')
      performTime.observe(event.ms / 1_000, command(event.command))
    }),
    on('headrace:append', (event) => {
      appendTime.observe(event.ms / 1_000)
      appended.add(event.commands)
    }),
    on('headrace:query', (event) => queryTime.observe(event.ms / 1_000, query(event.query), String(event.ok))),
    on('headrace:recovery', (event) => {
      recoveryTime.observe(event.ms / 1_000)
      redone.add(event.redone)
    }),
    on('headrace:notice', (event) => notices.add(1, event.level)),
  ]
}

/** Locks belong to the process, not to an app. */
function listenToLocks(registry: Registry): () => void {
  const events = new Counters(registry, 'headrace_lock_events_total', 'Lock events: waiting, granted, refused, released, lost.', [
    'engine',
    'event',
  ])
  const wait = new Histograms(
    registry,
    'headrace_lock_wait_seconds',
    'Time spent waiting for a lock, until it was granted or refused.',
    ['engine'],
    durations,
  )
  const hold = new Histograms(
    registry,
    'headrace_lock_held_seconds',
    'Time that a lock was held, until it was released or lost.',
    ['engine'],
    durations,
  )
  const held = new Gauge({
    name: 'headrace_locks_held',
    help: 'Locks that this process holds.',
    labelNames: ['engine'],
    registers: [registry],
  })
  const waiting = new Gauge({
    name: 'headrace_lock_waiters',
    help: 'Callers in this process that are waiting for a lock.',
    labelNames: ['engine'],
    registers: [registry],
  })
  return listen('headrace:lock', (event) => {
    const { engine } = event
    events.add(1, engine, event.event)
    if (event.event === 'granted' || event.event === 'refused') wait.observe(event.waitMs / 1_000, engine)
    if (event.event === 'released' || event.event === 'lost') hold.observe(event.heldMs / 1_000, engine)
    held.set({ engine }, event.held)
    waiting.set({ engine }, event.waiting)
  })
}

function stateGauges(registry: Registry): (status: OwnerStatus) => void {
  const gauge = (name: string, help: string): Gauge => new Gauge({ name, help, registers: [registry] })
  const gauges: readonly (readonly [Gauge, (status: OwnerStatus) => number])[] = [
    [gauge('headrace_ready', '1 while the app accepts commands.'), ({ state, reason }) => (state === 'ready' && reason === null ? 1 : 0)],
    [gauge('headrace_in_flight_commands', 'Commands that callers wait for.'), ({ inFlight }) => inFlight],
    [gauge('headrace_expected_wait_seconds', 'The expected wait of a new command.'), ({ expectedWaitMs }) => expectedWaitMs / 1_000],
    [gauge('headrace_waiting_commands', 'Waiting commands in home, including parked commands.'), ({ counts }) => counts.waiting],
    [gauge('headrace_waiting_bytes', 'Total input size of the waiting commands in home.'), ({ counts }) => counts.waitingBytes],
    [gauge('headrace_parked_commands', 'Commands that wait behind a blocked key.'), ({ counts }) => counts.parked],
    [gauge('headrace_blocked_keys', 'Blocked keys, whose commands are currently not applied.'), ({ counts }) => counts.blockedKeys],
    [gauge('headrace_waiting_events', 'Events that are waiting to be published.'), ({ counts }) => counts.events],
    [gauge('headrace_dead_events', 'Dead events that wait for an operator.'), ({ counts }) => counts.deadEvents],
    [gauge('headrace_stored_outcomes', 'Outcomes stored so that they can be returned for repeated ids.'), ({ counts }) => counts.outcomes],
    [gauge('headrace_dead_letters', 'Dead letters that wait for an operator.'), ({ counts }) => counts.dead],
    [
      gauge('headrace_oldest_waiting_age_seconds', 'Age of the oldest waiting command; 0 if there is none.'),
      ({ counts }) => ageSeconds(counts.oldestAcceptedAt),
    ],
  ]
  return (status) => {
    for (const [metric, read] of gauges) metric.set(read(status))
  }
}

function ageSeconds(since: number | null): number {
  return since === null ? 0 : Math.max(0, Date.now() - since) / 1_000
}
