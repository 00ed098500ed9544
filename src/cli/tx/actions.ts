/** What `headrace tx ls`, `show` and `resolve` do. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { pluralize } from '../../std/text/format.ts'
import type { Deployment } from '../../transaction/coordinator/deployment.ts'
import { type Doubt, type DoubtVerdict, resolveDoubt, showDoubt } from '../../transaction/coordinator/in-doubt.ts'
import { parseGid } from '../../transaction/coordinator/gid.ts'
import { confirmed } from '../shell/confirm.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { DatabaseFlags } from '../shell/database-arguments.ts'
import type { Terminal } from '../shell/terminal.ts'
import { adviceOn } from './resolution-advice.ts'
import { printAway, printBranches, printDoubt, printDoubts } from './render.ts'
import { openDeployments, type OpenOptions, type Deployments } from './deployments.ts'

export interface ListFlags extends DatabaseFlags {
  readonly deployment?: string
  readonly stillAfter?: number
}

export interface ResolveFlags extends DatabaseFlags {
  readonly yes?: boolean
}

const verdicts: readonly DoubtVerdict[] = ['commit', 'abort', 'forget']

/** How long a branch that another session keeps to itself is asked for again, in milliseconds. */
const keptForMs = 10_000
const againBaseMs = 100
const againMaxMs = 1_000

/** Resolves with the exit code. */
export async function list(terminal: Terminal, flags: ListFlags): Promise<number> {
  return withDeployments(flags, { deployment: flags.deployment }, async (deployments) => {
    const doubts = await lookTwice(deployments, flags.stillAfter ?? 0)
    const { away } = deployments
    terminal.document({ doubts, away })
    if (doubts.length > 0) printDoubts(terminal, doubts)
    if (doubts.length > 0) terminal.print()
    printAway(terminal, away)
    if (doubts.length > 0)
      terminal.print(
        `${terminal.style('bold', pluralize(doubts.length, 'transaction'))} in doubt. headrace tx show <gid> shows the evidence.`,
      )
    else if (away.length === 0) terminal.print(terminal.style('green', `Nothing in doubt in ${deployments.databases.join(', ')}.`))
    else terminal.print('Nothing in doubt in the databases that answered.')
    return away.length > 0 ? exitCodes.unavailable : doubts.length > 0 ? exitCodes.failed : exitCodes.ok
  })
}

/** What is there now, and was there `afterMs` before: transactions under way are in doubt for a moment. */
async function lookTwice(deployments: Deployments, afterMs: number): Promise<Doubt[]> {
  const first = await deployments.doubts()
  if (afterMs === 0 || first.length === 0) return first
  await pause(afterMs)
  const before = new Set(first.map(({ gid }) => gid))
  return (await deployments.doubts()).filter(({ gid }) => before.has(gid))
}

/** Resolves with the exit code. */
export async function show(terminal: Terminal, flags: DatabaseFlags, gid: string): Promise<number> {
  return withDeployments(flags, { deployment: deploymentOf(gid) }, async (deployments) => {
    const doubt = await doubtOf(deployments, gid)
    const advice = await adviceOn(onlyOneOf(deployments), doubt, deployments.mayHaveFiles)
    terminal.document({ ...doubt, advice: advice && { ...advice, why: advice.why.filter((line) => line !== '').join(' ') } })
    printDoubt(terminal, doubt, advice)
    printAway(terminal, deployments.away)
    return exitCodes.ok
  })
}

/** Resolves with the exit code. */
export async function resolve(terminal: Terminal, flags: ResolveFlags, gid: string, verdict: string): Promise<number> {
  const wanted = verdicts.find((each) => each === verdict)
  if (wanted === undefined)
    throw new CliError(exitCodes.usage, 'usage', `'${verdict}' is not a valid verdict.`, `Use one of ${verdicts.join(', ')}.`)
  return withDeployments(flags, { deployment: deploymentOf(gid), toWrite: true }, async (deployments) => {
    const doubt = await doubtOf(deployments, gid)
    terminal.note(`${gid} is ${doubt.state}: ${doubt.message}`)
    for (const line of (await adviceOn(onlyOneOf(deployments), doubt, deployments.mayHaveFiles))?.why ?? []) terminal.note(line)
    if (!(await confirmed(terminal, { what: question(doubt, wanted), yes: flags.yes }))) return exitCodes.failed
    const opened = onlyOneOf(deployments)
    await ended(opened, gid, wanted)
    const left = await showDoubt(opened, gid)
    const { branches } = left ?? { branches: await endsOf(opened, doubt) }
    terminal.document({ gid, verdict: wanted, resolved: left === null, left })
    terminal.print(
      left === null ? terminal.style('green', `${gid} is no longer in doubt.`) : `${gid} is still ${left.state}: ${left.message}`,
    )
    if (wanted !== 'forget') printBranches(terminal, branches)
    return left === null ? exitCodes.ok : exitCodes.failed
  })
}

async function ended(opened: Deployment, gid: string, verdict: DoubtVerdict): Promise<void> {
  const until = performance.now() + keptForMs
  for (let attempt = 0; ; attempt++) {
    try {
      return await resolveDoubt(opened, gid, verdict)
    } catch (error) {
      if (!HeadraceError.is(error)) throw error
      // Refused by the rules of what a person may decide, not by the command line.
      if (error.code === 'option-invalid') throw new CliError(exitCodes.failed, 'resolve-refused', error.message)
      if (error.code === 'transaction-heuristic') throw new CliError(exitCodes.failed, error.code, error.message)
      if (error.code !== 'sql-busy' || performance.now() > until) throw error
    }
    await pause(backoffMs(attempt, againBaseMs, againMaxMs))
  }
}

/** What the markers say now of the branches that were in doubt. */
async function endsOf(opened: Deployment, { gid, branches }: Doubt): Promise<Doubt['branches']> {
  return Promise.all(
    branches.map(async (branch) => {
      const marker = await opened.participants
        .get(branch.participant)
        ?.marker(gid)
        .catch(() => null)
      return { ...branch, preparedAt: null, state: marker ?? branch.state }
    }),
  )
}

function question({ gid, branches }: Doubt, verdict: DoubtVerdict): string {
  const prepared = branches.filter(({ state }) => state === 'prepared').map(({ participant }) => participant)
  const where = prepared.length === 0 ? 'no database' : prepared.join(' and ')
  if (verdict === 'forget') return `Forget ${gid}, and drop its records`
  return `${verdict === 'commit' ? 'Commit' : 'Roll back'} ${gid} in ${where}`
}

async function withDeployments(
  flags: DatabaseFlags,
  open: OpenOptions,
  run: (deployments: Deployments) => Promise<number>,
): Promise<number> {
  const deployments = await openDeployments(flags, open)
  try {
    return await run(deployments)
  } finally {
    await deployments.close()
  }
}

function deploymentOf(gid: string): string {
  const parts = parseGid(gid)
  if (parts === null)
    throw new CliError(exitCodes.usage, 'usage', `'${gid}' is not a Headrace gid.`, 'headrace tx ls lists the transactions in doubt.')
  return parts.deployment
}

const onlyOneOf = ({ deployments }: Deployments): Deployment => deployments[0] as Deployment

async function doubtOf(deployments: Deployments, gid: string): Promise<Doubt> {
  const doubt = await showDoubt(onlyOneOf(deployments), gid)
  if (doubt !== null) return doubt
  const { away } = deployments
  if (away.length > 0)
    throw new CliError(
      exitCodes.unavailable,
      'doubt-unknown',
      `${gid} is not in doubt in the databases that answered.`,
      away.map(({ message }) => `Not checked: ${message}`).join('\n'),
    )
  const markers = await Promise.all(
    deployments.databases.map(async (name) => ({ name, marker: await onlyOneOf(deployments).participant(name).marker(gid) })),
  )
  const known = markers.filter(({ marker }) => marker !== null).map(({ name, marker }) => `${marker} in ${name}`)
  throw new CliError(
    exitCodes.failed,
    'doubt-unknown',
    `${gid} is not in doubt in ${deployments.databases.join(', ')}.`,
    known.length > 0
      ? `It has ended: ${known.join(', ')}.`
      : 'These databases have no record of the transaction. It has ended, or belongs to other databases.',
  )
}
