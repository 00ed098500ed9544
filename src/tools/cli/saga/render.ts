/** Formats runs (started sagas and similar transactions) for display in a terminal. */
import { formatDuration, pluralize } from '../../../std/text/format.ts'
import type { RunListing, RunStory } from '../../../components/transaction/orchestrator/inspect.ts'
import { truncateText, type Style, formatTable, type Terminal } from '../shell/terminal.ts'
import { shellOperand } from '../../../std/text/shell-quoting.ts'
import { type JournalLine, journalLines } from './render-journal.ts'

const statusStyles: Readonly<Record<RunListing['status'], Style>> = { running: 'cyan', completed: 'green', undone: 'yellow', parked: 'red' }

const endStyles: Readonly<Record<JournalLine['end'], Style>> = {
  done: 'green',
  failed: 'red',
  refused: 'yellow',
  open: 'cyan',
  forward: 'bold',
  back: 'bold',
  parked: 'red',
  redriven: 'bold',
}

const cellCharactersMax = 72

export function printRuns(terminal: Terminal, runs: readonly RunListing[]): void {
  const heading = ['id', 'name', 'status', 'age', 'idle for', 'step', 'attempts', 'error'].map((name) => terminal.style('dim', name))
  const rows = runs.map(({ id, kind, name, status, startedAt, changedAt, at, error }) => [
    id,
    kindName(kind, name),
    terminal.style(statusStyles[status], status),
    formatAge(startedAt),
    formatAge(changedAt),
    at.map(({ branch, operation }) => `${operation} ${branch}`).join(', ') || '–',
    at.map(({ attempts }) => String(attempts)).join(', ') || '–',
    error === null ? '' : truncateCell(`${error.code}  ${error.message}`),
  ])
  for (const line of formatTable([heading, ...rows], ['left', 'left', 'left', 'right', 'right', 'left', 'right'])) terminal.print(line)
}

export function printRun(terminal: Terminal, run: RunStory): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const { id, kind, name, gid, status, owner, startedAt, changedAt, error, calls } = run
  const failedCall = error === null || error.branch === '' ? '' : `${error.operation} of '${error.branch}': `
  const rows = [
    ['id', id],
    ['name', kindName(kind, name)],
    ['status', terminal.style(statusStyles[status], status)],
    ['worked on by', owner === '' ? (status === 'running' ? 'nobody yet' : 'nobody: the run has finished') : owner],
    ['started', `${formatTime(startedAt)}, ${formatAge(startedAt)} ago`],
    ['last change', `${formatTime(changedAt)}, ${formatAge(changedAt)} ago`],
    ['external id', gid],
    ['calls', String(calls)],
    ...(error === null ? [] : [['error', `${terminal.style('red', error.code)}  ${failedCall}${error.message}`]]),
  ]
  // No process is working on a parked run, but the run has not finished.
  if (status === 'parked') rows[3] = ['worked on by', 'nobody: the run is waiting for a redrive']
  for (const line of formatTable(rows.map(([label = '', value = '']) => [dim(label), value]))) terminal.print(line)
  terminal.print()
  terminal.print(`  ${dim('input')}`)
  for (const line of JSON.stringify(run.input, null, 2).split('\n')) terminal.print(`  ${line}`)
  terminal.print()
  printJournal(terminal, run)
  if (status !== 'parked') return
  terminal.print()
  terminal.print('  After you have fixed the cause:')
  terminal.print(`    headrace saga redrive ${shellOperand(id)}`)
}

function printJournal(terminal: Terminal, { records, status }: RunStory): void {
  const lines = journalLines(records)
  if (lines.length === 0) {
    terminal.print('  Nothing was called yet.')
    return
  }
  const heading = ['record', 'step', 'call', 'attempts', 'end', ''].map((name) => terminal.style('dim', name))
  const rows = lines.map((line) => [
    String(line.number),
    line.step,
    line.operation,
    line.attempts === null ? '' : line.attempts[0] === line.attempts[1] ? String(line.attempts[0]) : line.attempts.join('–'),
    terminal.style(endStyles[line.end], line.end === 'open' && status !== 'running' ? 'unknown' : line.end),
    describeLine(line, status),
  ])
  for (const line of formatTable([heading, ...rows], ['right', 'left', 'left', 'right'])) terminal.print(line)
  printErrors(terminal, lines)
}

/** Prints the errors of the calls in full, because the table shortens an error and omits the attempts that were retried. */
function printErrors(terminal: Terminal, lines: readonly JournalLine[]): void {
  for (const { step, operation, attempts, retried = [], error: last } of lines) {
    if (attempts === null) continue
    const isNew = last !== undefined && last.message !== retried.at(-1)?.error.message
    for (const { attempt, error } of isNew ? [...retried, { attempt: attempts[1], error: last }] : retried) {
      terminal.print()
      terminal.print(`  ${terminal.style('dim', `${operation} of '${step}', attempt ${attempt}:`)} ${error.code}`)
      terminal.print(`    ${error.message}`)
    }
  }
}

function describeLine(line: JournalLine, status: RunStory['status']): string {
  switch (line.end) {
    case 'done':
      return line.result === undefined ? '' : truncateCell(JSON.stringify(line.result))
    case 'open':
      return status === 'running' ? 'in progress, or its response was lost' : 'its response was lost'
    case 'forward':
      return 'decided: from here on, the run only goes forward'
    case 'back':
      return `decided: completed steps are undone${line.error === undefined ? '' : truncateCell(`, because of ${line.error.code}  ${line.error.message}`)}`
    case 'redriven':
      return line.at === undefined ? 'by hand' : `by hand, at ${formatTime(line.at)}`
    default:
      return line.error === undefined ? '' : truncateCell(`${line.error.code}  ${line.error.message}`)
  }
}

/** Returns a summary of the number of runs in each status, such as "3 runs: 2 parked, 1 running". */
export function formatSummary(runs: readonly RunListing[]): string {
  const statuses = ['parked', 'running', 'undone', 'completed'] as const
  const parts = statuses.flatMap((status) => {
    const count = runs.filter((run) => run.status === status).length
    return count === 0 ? [] : [`${count} ${status}`]
  })
  return `${pluralize(runs.length, 'run')}: ${parts.join(', ')}`
}

const kindName = (kind: string, name: string): string => (kind === 'saga' ? name : `${name} (${kind})`)
const formatTime = (ms: number): string => new Date(ms).toISOString()
const formatAge = (since: number): string => formatDuration(Math.max(0, Date.now() - since))
const truncateCell = (text: string): string => truncateText(text, cellCharactersMax)
