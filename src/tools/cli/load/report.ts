/** Prints the results of a load test in human-readable form: the responses, the throughput and the latency distribution. */
import { formatCount, formatDuration } from '../../../std/text/format.ts'
import { formatPercent, formatTable, type Terminal } from '../shell/terminal.ts'
import { type CodeCounts, type HistogramBar, type Latency, type LoadSummary, type ReadSummary, total } from './response-statistics.ts'

const barWidth = 40

export function printSummary(terminal: Terminal, summary: LoadSummary): void {
  const { answers: responses, commands } = summary
  const completed = commands - total(responses.transport)
  terminal.print()
  terminal.print(terminal.style('bold', 'Answers'))
  const rows: string[][] = []
  const row = (name: string, code: string, value: number): void => {
    if (value > 0 || name === 'committed') rows.push([name, code, formatCount(value), formatPercent(value / commands)])
  }
  const rowsOf = (name: string, counts: CodeCounts): void => {
    for (const [code, value] of Object.entries(counts)) row(name, code, value)
  }
  row('committed', '', responses.committed)
  rowsOf('rejected', responses.rejected)
  row('pending', '', responses.pending)
  rowsOf('failed', responses.failed)
  rowsOf('problem', responses.problem)
  rowsOf('no answer', responses.transport)
  for (const line of formatTable(rows, ['left', 'left', 'right', 'right'])) terminal.print(line)

  terminal.print()
  terminal.print(
    `  ${formatCount(completed)} commands answered in ${formatDuration(summary.elapsedMs)}: ${terminal.style('bold', `${formatCount(summary.throughput)} per second`)}`,
  )
  const retries = Object.entries(summary.retries).map(([code, value]) => `${formatCount(value)} × ${code}`)
  if (retries.length > 0) terminal.print(`  resent: ${retries.join(', ')}`)
  const { repeats } = summary
  if (repeats.sent > 0) {
    const verdict =
      repeats.different > 0 ? terminal.style('red', `${formatCount(repeats.different)} answered differently`) : 'none answered differently'
    terminal.print(
      `  repeated with the same key: ${formatCount(repeats.sent)}, ${formatCount(repeats.same)} answered alike, ${verdict}${repeats.open > 0 ? `, ${formatCount(repeats.open)} not comparable` : ''}`,
    )
  }
  for (const { id, first, second } of summary.differences) {
    terminal.print(`    ${id}`)
    terminal.print(`      first:  ${first}`)
    terminal.print(`      second: ${second}`)
  }
  printLatency(terminal, 'Latency', summary)
}

export function printReads(terminal: Terminal, summary: ReadSummary): void {
  const { query, requests, answers: responses, throughput, elapsedMs } = summary
  terminal.print()
  terminal.print(`${terminal.style('bold', 'Queries')}  ${query}`)
  const codes = (name: string, counts: CodeCounts): string[][] =>
    Object.entries(counts).map(([code, value]) => [name, code, formatCount(value), formatPercent(value / requests)])
  const rows = [
    ['answered', '', formatCount(responses.answered), formatPercent(responses.answered / requests)],
    ...codes('problem', responses.problem),
    ...codes('no answer', responses.transport),
  ]
  for (const line of formatTable(rows, ['left', 'left', 'right', 'right'])) terminal.print(line)
  terminal.print()
  const completed = requests - total(responses.transport)
  terminal.print(
    `  ${formatCount(completed)} queries answered in ${formatDuration(elapsedMs)}: ${terminal.style('bold', `${formatCount(throughput)} per second`)}`,
  )
  const retries = Object.entries(summary.retries).map(([code, value]) => `${formatCount(value)} × ${code}`)
  if (retries.length > 0) terminal.print(`  resent: ${retries.join(', ')}`)
  printLatency(terminal, 'Latency of queries', summary)
}

function printLatency(
  terminal: Terminal,
  title: string,
  { latencyMs, histogram }: { readonly latencyMs: Latency; readonly histogram: readonly HistogramBar[] },
): void {
  if (histogram.length === 0) return
  terminal.print()
  terminal.print(terminal.style('bold', title))
  const { p50, p90, p99, p999, max } = latencyMs
  terminal.print(
    `  ${[['p50', p50] as const, ['p90', p90] as const, ['p99', p99] as const, ['p99.9', p999] as const, ['max', max] as const].map(([name, value]) => `${terminal.style('dim', name)} ${formatDuration(value)}`).join('   ')}`,
  )
  terminal.print()
  const countMax = Math.max(...histogram.map((bar) => bar.count))
  const rows = histogram.map((bar) => {
    const length = Math.round((bar.count / countMax) * barWidth)
    return [
      `≤ ${bar.upToMs >= 1000 ? `${bar.upToMs / 1000} s` : `${bar.upToMs} ms`}`,
      formatCount(bar.count),
      bar.count === 0 ? '' : '█'.repeat(length) || '▏',
    ]
  })
  for (const line of formatTable(rows, ['right', 'right', 'left'])) terminal.print(line)
}
