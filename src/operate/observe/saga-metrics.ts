/**
 * Metrics of sagas, TCC transactions and three-phase commits. These metrics belong to the process, not to an app, so
 * they are labeled with the kind and name of the definition.
 *
 * The counters count the work of this process. The gauges describe the shared saga log, so all processes that use one
 * log report the same values. Aggregate the gauges with the maximum, not with the sum.
 */
import { Gauge, type Registry } from 'prom-client'
import { type DiagnosticEvents, listen } from '../../std/diagnostics.ts'
import { Counters, Histograms } from './counters-and-histograms.ts'

/** In seconds. A run can take from milliseconds to several hours. */
const runDurations = [0.01, 0.05, 0.1, 0.5, 1, 5, 10, 30, 60, 300, 900, 3_600, 14_400]

export function listenToSagas(registry: Registry, durations: readonly number[]): (() => void)[] {
  const names = ['kind', 'name']
  const step = [...names, 'step', 'operation']
  const started = new Counters(
    registry,
    'headrace_saga_started_total',
    'Runs of sagas, TCCs and three-phase commits that were started.',
    names,
  )
  const ended = new Counters(registry, 'headrace_saga_ended_total', 'Runs that ended, by result: completed, undone, parked.', [
    ...names,
    'status',
  ])
  const time = new Histograms(
    registry,
    'headrace_saga_duration_seconds',
    'Time from the start of a run until it ended or was parked.',
    [...names, 'status'],
    runDurations,
  )
  const claimed = new Counters(
    registry,
    'headrace_saga_claimed_total',
    'Runs that this process took over, because they were released or their process died.',
    names,
  )
  const lost = new Counters(
    registry,
    'headrace_saga_lost_total',
    'Runs that this process lost, because another process took them over or the saga log did not respond.',
    [...names, 'code'],
  )
  const redriven = new Counters(registry, 'headrace_saga_redriven_total', 'Parked runs that an operator redrove from this process.', names)
  const turnedBack = new Counters(
    registry,
    'headrace_saga_turned_back_total',
    'Runs that began to undo their steps, by the step that failed.',
    [...names, 'step', 'code'],
  )
  const calls = new Counters(registry, 'headrace_saga_calls_total', 'Attempts to call a step, including retries.', step)
  const failures = new Counters(
    registry,
    'headrace_saga_call_failures_total',
    'Failed attempts, by end: again if the step is retried, for-good if it is not.',
    [...step, 'end', 'code'],
  )
  const callTime = new Histograms(
    registry,
    'headrace_saga_call_duration_seconds',
    'Duration of one attempt to call a step.',
    [...step, 'ok'],
    durations,
  )
  const gauge = (name: string, help: string): Gauge => new Gauge({ name, help, labelNames: names, registers: [registry] })
  const running = gauge('headrace_saga_running', 'Runs in the saga log that are in progress.')
  const parked = gauge('headrace_saga_parked', 'Runs in the saga log that are parked and wait for an operator.')
  const oldestRunning = gauge('headrace_saga_oldest_running_age_seconds', 'Time since the oldest run in progress was started.')
  const oldestParked = gauge('headrace_saga_oldest_parked_age_seconds', 'How long ago the oldest of the parked runs was started.')
  /** By deployment. Its orchestrators share a saga log, so their counts replace each other instead of being added. */
  const censuses = new Map<string, DiagnosticEvents['headrace:saga-census']['runs']>()

  return [
    listen('headrace:saga', ({ kind, name, event, branch, operation, code, ms }) => {
      switch (event) {
        case 'started':
          return started.add(1, kind, name)
        case 'claimed':
          return claimed.add(1, kind, name)
        case 'lost':
          return lost.add(1, kind, name, code ?? 'none')
        case 'redriven':
          return redriven.add(1, kind, name)
        case 'turned':
          return turnedBack.add(1, kind, name, branch, code ?? 'none')
        case 'call':
          return calls.add(1, kind, name, branch, operation)
        case 'called':
          return callTime.observe(ms / 1_000, kind, name, branch, operation, 'true')
        case 'retry':
        case 'failed':
          callTime.observe(ms / 1_000, kind, name, branch, operation, 'false')
          return failures.add(1, kind, name, branch, operation, event === 'retry' ? 'again' : 'for-good', code ?? 'none')
        case 'completed':
        case 'undone':
        case 'parked':
          time.observe(ms / 1_000, kind, name, event)
          return ended.add(1, kind, name, event)
      }
    }),
    listen('headrace:saga-census', ({ deployment, runs }) => {
      censuses.set(deployment, runs)
      const all = [...censuses.values()].flat()
      for (const { kind, name, status } of runs) {
        const same = all.filter((line) => line.kind === kind && line.name === name && line.status === status)
        const count = same.reduce((sum, line) => sum + line.count, 0)
        const oldestMs = Math.max(...same.map((line) => line.oldestMs))
        const labels = { kind, name }
        ;(status === 'running' ? running : parked).set(labels, count)
        ;(status === 'running' ? oldestRunning : oldestParked).set(labels, oldestMs / 1_000)
      }
    }),
  ]
}
