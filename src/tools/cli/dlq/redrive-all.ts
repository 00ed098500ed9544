/** Runs `headrace dlq redrive --all`, and prints its progress and its summary. */
import type { DeadLetterFilter } from '../../../operate/dead-letters/inspect.ts'
import { type RedriveCounts, type RedriveOptions, RedriveRun } from '../../../operate/dead-letters/redrive-run.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { RemoteOptions } from '../shell/node-requests.ts'
import { remoteDeadLetters } from '../shell/remote-inspections.ts'
import type { Terminal } from '../shell/terminal.ts'
import { formatFilter } from './render.ts'

/** Once the dead letters have been listed, a summary is always printed, even if the redrive fails or is interrupted. */
export async function redriveAll(
  terminal: Terminal,
  node: RemoteOptions,
  filter: DeadLetterFilter,
  options: Omit<RedriveOptions, 'report'>,
): Promise<number> {
  const run = new RedriveRun(remoteDeadLetters(node), { ...options, report: (line) => terminal.note(terminal.style('dim', line)) })
  const { deadLetters, scanned, isTruncated } = await run.list(filter)
  const isFiltered = formatFilter(filter) !== ''
  if (deadLetters.length === 0) {
    terminal.printJson(run.counts(0))
    terminal.print(
      isFiltered
        ? `No dead letter matches ${formatFilter(filter)}. ${scanned === 0 ? 'There are none.' : `headrace dlq ls shows all ${formatCount(scanned)}.`}`
        : 'No dead letters.',
    )
    return isFiltered ? exitCodes.failed : exitCodes.ok
  }
  const startedAt = performance.now()
  try {
    await run.redrive(deadLetters)
  } catch (error) {
    throw HeadraceError.is(error) ? new CliError(exitCodes.failed, error.code, error.message) : error
  } finally {
    printSummary(terminal, run.counts(deadLetters.length), performance.now() - startedAt)
  }
  if (isTruncated)
    terminal.print(`One run redrives at most ${formatCount(deadLetters.length)} dead letters. Run the command again for the rest.`)
  return isTruncated ? exitCodes.failed : exitCodes.ok
}

function printSummary(terminal: Terminal, counts: RedriveCounts, ms: number): void {
  const { matched, redriven, dropped, gone, unknown, left } = counts
  terminal.printJson(counts)
  terminal.print(`${formatCount(redriven)} of ${pluralize(matched, 'dead letter')} queued again in ${formatDuration(ms)}.`)
  if (dropped > 0) terminal.print(`${formatCount(dropped)} dropped instead: the id has since been resent, and an id is applied once.`)
  if (gone > 0) terminal.print(`${formatCount(gone)} already removed, by another run or by a request whose response was lost.`)
  if (unknown > 0) terminal.print(`${formatCount(unknown)} got no response: each is either queued or still a dead letter.`)
  if (left > 0) terminal.print(`${formatCount(left)} left as dead letters.`)
  terminal.print(
    left + unknown > 0
      ? 'Run the command again to continue.'
      : terminal.style('dim', 'Commands that fail again return to headrace dlq ls.'),
  )
}
