/** Formats in-doubt transactions for display in a terminal. */
import { formatDuration } from '../../../std/text/format.ts'
import type { Doubt, DoubtBranch, DoubtState } from '../../../components/transaction/coordinator/in-doubt.ts'
import { parseGid } from '../../../components/transaction/coordinator/global-transaction-id.ts'
import { type Style, formatTable, type Terminal } from '../shell/terminal.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { acceptedVerdicts } from '../../../components/transaction/coordinator/inspect.ts'
import type { Advice } from '../../../components/transaction/coordinator/resolution-advice.ts'
import type { UnavailableDatabase } from './open-databases.ts'

const stateStyles: Readonly<Record<DoubtState, Style>> = {
  'undecided': 'cyan',
  'unfinished': 'cyan',
  'away': 'yellow',
  'home-unknown': 'yellow',
  'heuristic': 'red',
}

const branchStyles: Readonly<Record<DoubtBranch['state'], Style>> = {
  prepared: 'cyan',
  committed: 'green',
  aborted: 'dim',
  gone: 'red',
  away: 'yellow',
  unknown: 'yellow',
}

const branchDescriptions: Readonly<Record<DoubtBranch['state'], string>> = {
  prepared: 'holds its locks until it is ended',
  committed: 'proven by its marker',
  aborted: 'proven by its marker',
  gone: 'neither prepared nor marked: ended manually',
  away: 'the database does not answer',
  unknown: 'the database was not specified',
}

export function printDoubts(terminal: Terminal, doubts: readonly Doubt[]): void {
  const rows = doubts.map((doubt) => [
    doubt.gid,
    terminal.style(stateStyles[doubt.state], doubt.state),
    formatAge(doubt.since),
    doubt.decision?.verdict ?? '–',
    doubt.branches.map(({ participant, state }) => `${participant} ${state}`).join(', '),
  ])
  const heading = ['gid', 'state', 'age', 'decision', 'databases'].map((name) => terminal.style('dim', name))
  const [first, ...lines] = formatTable([heading, ...rows], ['left', 'left', 'right'])
  terminal.print(first)
  lines.forEach((line, index) => {
    terminal.print(line)
    const doubt = doubts[index] as Doubt
    for (const text of [doubt.message, remedy(doubt)]) if (text !== null) terminal.print(`     ${terminal.style('dim', '→')} ${text}`)
  })
}

export function printDoubt(terminal: Terminal, doubt: Doubt, advice: Advice | null): void {
  const { gid, state, message, since, home, decision, branches } = doubt
  const parts = parseGid(gid)
  const origin =
    parts === null ? gid : `deployment ${parts.deployment}, node ${parts.node}, incarnation ${parts.incarnation}, number ${parts.number}`
  const rows = [
    ['gid', gid],
    ['state', terminal.style(stateStyles[state], state)],
    ['meaning', message],
    ['since', since === null ? 'unknown: its databases do not record the time' : `${formatTime(since)}, ${formatAge(since)} ago`],
    ['started by', origin],
    ['home', home ?? 'not among the specified databases'],
    [
      'decision',
      decision === null ? 'none' : `${decision.verdict}, at ${formatTime(decision.decidedAt)}, for ${decision.participants.join(', ')}`,
    ],
  ]
  for (const line of formatTable(rows.map(([name = '', value = '']) => [terminal.style('dim', name), value]))) terminal.print(line)
  terminal.print()
  printBranches(terminal, branches)
  terminal.print()
  // A transaction that was ended by hand can be forgotten after the repair, even if one of its databases is away now.
  const mustRepair = state === 'heuristic' && branches.every((branch) => branch.state !== 'prepared')
  const [first, ...more] = advice?.ifHomeIsLost ? [advice.ifHomeIsLost] : mustRepair ? ['forget'] : acceptedVerdicts(doubt)
  if (state !== 'heuristic' && state !== 'away') terminal.print(`  ${remedy(doubt) ?? ''}`)
  if (advice !== null) for (const line of ['', ...advice.why, '']) terminal.print(line && `  ${line}`)
  if (first === undefined) return
  const isUnproven = state === 'home-unknown' && doubt.verdict === null
  if (first === 'forget') terminal.print('  After you have repaired the databases:')
  else terminal.print(isUnproven ? '  Only if home is lost for good:' : '  To resolve it manually, if no node will:')
  for (const verdict of [first, ...more]) terminal.print(`    headrace tx resolve ${shellWord(gid)} ${verdict}`)
}

export function printBranches(terminal: Terminal, branches: readonly DoubtBranch[]): void {
  const rows = branches.map(({ participant, state, preparedAt }) => [
    participant,
    terminal.style(branchStyles[state], state),
    preparedAt === null ? branchDescriptions[state] : `since ${formatTime(preparedAt)}; ${branchDescriptions[state]}`,
  ])
  for (const line of formatTable(rows)) terminal.print(line)
}

/** These databases may contain transactions that are missing from the preceding output. */
export function printUnavailable(terminal: Terminal, unavailable: readonly UnavailableDatabase[]): void {
  for (const { message } of unavailable) terminal.print(`${terminal.style('red', 'not checked')}: ${message}`)
}

/** Returns null if there is nothing to add to the transaction's message. */
function remedy({ state, gid, home, needsConfirmation }: Doubt): string | null {
  if (needsConfirmation) return `If the log is the right one: headrace tx resolve ${shellWord(gid)} abort`
  switch (state) {
    case 'undecided':
    case 'unfinished':
      return 'A node of its deployment resolves it within seconds. Start a node if none is running.'
    case 'heuristic':
      return `After you have repaired the databases: headrace tx resolve ${shellWord(gid)} forget`
    case 'home-unknown':
      if (home !== null) return "Pass the URL and the --prefix that the transaction's coordinator uses."
      return "The decision may be in an app's home. Pass the app file, and --data if the app uses another data directory."
    default:
      return null
  }
}

const formatTime = (ms: number): string => new Date(ms).toISOString()

/** Compares the local clock with the database's clock, so clock skew affects the result. */
function formatAge(since: number | null): string {
  return since === null ? '–' : formatDuration(Math.max(0, Date.now() - since))
}
