/** Implements `headrace saga ls`, `show` and `redrive`. */
import { formatCount, pluralize } from '../../../std/text/format.ts'
import { runIdPattern, type RunStatus, type SagaLog } from '../../../components/transaction/orchestrator/log-contract.ts'
import {
  findRuns,
  listParkedIds,
  redriveRun,
  type RunResult,
  showRun,
  waitForRuns,
} from '../../../components/transaction/orchestrator/inspect.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { printProblem, type Terminal } from '../shell/terminal.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { type SagaFlags, withLog } from './open-saga-log.ts'
import { printRun, printRuns, formatSummary } from './render.ts'

export type { SagaFlags } from './open-saga-log.ts'

export interface ListFlags extends SagaFlags {
  readonly status?: RunStatus
  readonly name?: string
  readonly after?: string
  readonly limit: number
}

export interface RedriveFlags extends SagaFlags {
  readonly all?: boolean
  readonly name?: string
  readonly wait?: number
  readonly yes?: boolean
}

export function list(terminal: Terminal, flags: ListFlags): Promise<number> {
  const { status, name, after, limit } = flags
  if (after !== undefined && status === undefined)
    throw usageError('--after needs --status.', 'Runs are listed in the order of their ids within a status.')
  return withLog(flags, async (log) => {
    // Fetch one more run than is shown, to detect whether the list is truncated.
    const found = await findRuns(log, { status, name, after, limit: limit + 1 })
    const runs = found.slice(0, limit)
    for (const run of runs) terminal.printJson(run)
    if (runs.length === 0) {
      terminal.print(status === undefined ? 'No run is parked or running.' : `No run is ${status}.`)
      return exitCodes.ok
    }
    printRuns(terminal, runs)
    terminal.print()
    const more = found.length > runs.length
    const next = status === undefined ? 'raise --limit, or give --status' : `continue with --after ${shellWord(runs.at(-1)?.id ?? '')}`
    terminal.print(`${formatSummary(runs)}${more ? `, and more: ${next}.` : '. headrace saga show <id> shows the details.'}`)
    return runs.some((run) => run.status === 'parked') ? exitCodes.failed : exitCodes.ok
  })
}

export function show(terminal: Terminal, flags: SagaFlags, id: string): Promise<number> {
  return withLog(flags, async (log) => {
    const run = await showRun(log, id)
    if (run === null) throw unknownRunError(id)
    terminal.printJson(run)
    printRun(terminal, run)
    return exitCodes.ok
  })
}

export function redrive(terminal: Terminal, flags: RedriveFlags, ids: readonly string[]): Promise<number> {
  const { all = false, name, wait, yes } = flags
  if (all === ids.length > 0)
    throw usageError(all ? '--all cannot be combined with ids.' : 'No runs were specified.', 'Pass either run ids or --all.')
  if (name !== undefined && !all) throw usageError('--name needs --all.', 'Omit --name when you pass ids.')
  return withLog(flags, async (log) => {
    const wanted = all ? await listParkedIds(log, name) : ids
    if (all && wanted.length === 0) {
      terminal.print('No run is parked.')
      return exitCodes.ok
    }
    if (all && !(await confirmAction(terminal, { action: `Resume ${pluralize(wanted.length, 'parked run')}`, yes })))
      return exitCodes.failed
    const redriven: string[] = []
    let refused = 0
    for (const id of wanted) {
      if (await redriveRun(log, id)) redriven.push(id)
      else {
        refused += 1
        await reportNotRedriven(terminal, log, id)
      }
    }
    if (wait === undefined) {
      for (const id of redriven) {
        terminal.printJson({ id, redriven: true })
        terminal.print(`${id}  resumes when a process with its definition next polls`)
      }
      return refused === 0 ? exitCodes.ok : exitCodes.failed
    }
    const results = await waitForRuns(log, redriven, wait)
    for (const result of results) {
      terminal.printJson({ redriven: true, ...result })
      terminal.print(`${result.id}  ${formatResult(terminal, result)}`)
    }
    const allFinished = results.every(({ status }) => status === 'completed' || status === 'undone')
    return refused === 0 && allFinished ? exitCodes.ok : exitCodes.failed
  })
}

function formatResult(terminal: Terminal, { status, owner, error }: RunResult): string {
  if (status === 'completed') return terminal.style('green', 'completed')
  if (status === 'undone') return `${terminal.style('yellow', 'undone')}: ${error?.code ?? ''}  ${error?.message ?? ''}`
  if (status === 'parked') return `${terminal.style('red', 'parked again')}: ${error?.code ?? ''}  ${error?.message ?? ''}`
  return owner === ''
    ? 'redriven, but not picked up yet. Check that a process is running whose orchestrator has its definition.'
    : `still running, in process ${owner}`
}

async function reportNotRedriven(terminal: Terminal, log: SagaLog, id: string): Promise<void> {
  const [run] = runIdPattern.test(id) ? await log.read([id]) : []
  const error =
    run === undefined
      ? { code: 'saga-unknown', message: `There is no run '${id}'.` }
      : { code: 'saga-not-parked', message: `The run '${id}' is ${run.status}, not parked.` }
  terminal.printJson({ id, redriven: false, error })
  printProblem(terminal, 'error', error.message)
}

function unknownRunError(id: string): CliError {
  return new CliError(
    exitCodes.failed,
    'saga-unknown',
    `There is no run ${JSON.stringify(id)} in this log.`,
    `headrace saga ls lists parked runs and runs in progress. A finished run is deleted after retentionMs.${runIdPattern.test(id) ? '' : ` An id has at most ${formatCount(128)} visible ASCII characters.`}`,
  )
}
