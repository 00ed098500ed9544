/**
 * Metrics for the results of global transactions, and for transactions in doubt. These metrics belong to the process,
 * not to an app, so they cover every coordinator that runs in the process.
 */
import { Gauge, type Registry } from 'prom-client'
import { listen } from '../../std/diagnostics.ts'
import { Counters, Histograms } from './counters-and-histograms.ts'

export function listenToTransactions(registry: Registry, durations: readonly number[]): (() => void)[] {
  const attempts = new Counters(
    registry,
    'headrace_transaction_attempts_total',
    'Attempts of global transactions, by their databases and how they ended. withdrawn means rolled back by the caller, a deadline or a signal.',
    ['databases', 'protocol', 'end', 'attempt'],
  )
  const failures = new Counters(
    registry,
    'headrace_transaction_failures_total',
    'Failures that ended attempts of global transactions, by database and kind: a statement, a prepare or a commit.',
    ['database', 'kind'],
  )
  const time = new Histograms(
    registry,
    'headrace_transaction_duration_seconds',
    'Duration of one attempt of a global transaction.',
    ['protocol', 'end'],
    durations,
  )
  const gauge = (name: string, help: string): Gauge => new Gauge({ name, help, labelNames: ['deployment'], registers: [registry] })
  const inDoubt = gauge('headrace_transactions_in_doubt', 'Transactions in doubt, as of the last recovery pass.')
  const oldest = gauge('headrace_oldest_doubt_age_seconds', 'Time since recovery first saw the oldest transaction in doubt.')
  const unfinished = gauge(
    'headrace_unfinished_transactions',
    'Transactions of this process that are decided, and whose branches have not all ended.',
  )
  const unavailable = gauge('headrace_databases_away', 'Databases that did not respond in the last recovery pass.')

  return [
    listen('headrace:transaction', ({ databases, protocol, end, attempt, failures: attemptFailures, ms }) => {
      const endLabel = end === 'aborted' && attemptFailures.length === 0 ? 'withdrawn' : end
      attempts.add(1, [...databases].sort().join('+'), protocol, endLabel, attempt === 0 ? 'first' : 'again')
      for (const { database, kind } of attemptFailures) failures.add(1, database, kind)
      time.observe(ms / 1_000, protocol, endLabel)
    }),
    listen('headrace:recovery-pass', ({ deployment, ...pass }) => {
      inDoubt.set({ deployment }, pass.inDoubt)
      oldest.set({ deployment }, pass.oldestMs / 1_000)
      unfinished.set({ deployment }, pass.unfinished)
      unavailable.set({ deployment }, pass.away.length)
    }),
  ]
}
