/** Implements `headrace tx ls`, `headrace tx show` and `headrace tx resolve`. */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { pluralize } from '../../../std/text/format.ts'
import type { Deployment } from '../../../components/transaction/coordinator/deployment-databases.ts'
import { type Doubt, type DoubtVerdict, resolveDoubt, showDoubt } from '../../../components/transaction/coordinator/in-doubt.ts'
import {
  doubtVerdicts,
  listPersistentDoubts,
  readBranchStates,
  retryWhileBusy,
} from '../../../components/transaction/coordinator/inspect.ts'
import { parseGid } from '../../../components/transaction/coordinator/global-transaction-id.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import type { DatabaseFlags } from '../shell/database-arguments.ts'
import type { Terminal } from '../shell/terminal.ts'
import { resolutionAdvice } from '../../../components/transaction/coordinator/resolution-advice.ts'
import { printUnavailable, printBranches, printDoubt, printDoubts } from './render.ts'
import { openDeployments, type OpenOptions, type Deployments } from './open-databases.ts'

export interface ListFlags extends DatabaseFlags {
  readonly deployment?: string
  readonly stillAfter?: number
}

export interface ResolveFlags extends DatabaseFlags {
  readonly yes?: boolean
}

export async function list(terminal: Terminal, flags: ListFlags): Promise<number> {
  return withDeployments(flags, { deployment: flags.deployment }, async (deployments) => {
    const doubts = await listPersistentDoubts(() => deployments.listDoubts(), flags.stillAfter ?? 0)
    const { unavailable } = deployments
    terminal.printJson({ doubts, away: unavailable })
    if (doubts.length > 0) printDoubts(terminal, doubts)
    if (doubts.length > 0) terminal.print()
    printUnavailable(terminal, unavailable)
    if (doubts.length > 0)
      terminal.print(
        `${terminal.style('bold', pluralize(doubts.length, 'transaction'))} in doubt. headrace tx show <gid> shows the evidence.`,
      )
    else if (unavailable.length === 0) terminal.print(terminal.style('green', `Nothing in doubt in ${deployments.databases.join(', ')}.`))
    else terminal.print('Nothing in doubt in the databases that answered.')
    return unavailable.length > 0 ? exitCodes.unavailable : doubts.length > 0 ? exitCodes.failed : exitCodes.ok
  })
}

export async function show(terminal: Terminal, flags: DatabaseFlags, gid: string): Promise<number> {
  return withDeployments(flags, { deployment: deploymentOf(gid) }, async (deployments) => {
    const doubt = await requireDoubt(deployments, gid)
    const advice = await resolutionAdvice(singleDeployment(deployments), doubt, deployments.mayHaveFiles)
    terminal.printJson({ ...doubt, advice: advice && { ...advice, why: advice.why.filter((line) => line !== '').join(' ') } })
    printDoubt(terminal, doubt, advice)
    printUnavailable(terminal, deployments.unavailable)
    return exitCodes.ok
  })
}

export async function resolve(terminal: Terminal, flags: ResolveFlags, gid: string, verdict: string): Promise<number> {
  const parsedVerdict = doubtVerdicts.find((each) => each === verdict)
  if (parsedVerdict === undefined) throw usageError(`'${verdict}' is not a valid verdict.`, `Use one of ${doubtVerdicts.join(', ')}.`)
  return withDeployments(flags, { deployment: deploymentOf(gid), writable: true }, async (deployments) => {
    const doubt = await requireDoubt(deployments, gid)
    terminal.note(`${gid} is ${doubt.state}: ${doubt.message}`)
    for (const line of (await resolutionAdvice(singleDeployment(deployments), doubt, deployments.mayHaveFiles))?.why ?? [])
      terminal.note(line)
    if (!(await confirmAction(terminal, { action: describeAction(doubt, parsedVerdict), yes: flags.yes }))) return exitCodes.failed
    const opened = singleDeployment(deployments)
    await retryWhileBusy(() => resolveDoubt(opened, gid, parsedVerdict)).catch(rethrowRefusal)
    const remaining = await showDoubt(opened, gid)
    const { branches } = remaining ?? { branches: await readBranchStates(opened, doubt) }
    terminal.printJson({ gid, verdict: parsedVerdict, resolved: remaining === null, left: remaining })
    terminal.print(
      remaining === null
        ? terminal.style('green', `${gid} is no longer in doubt.`)
        : `${gid} is still ${remaining.state}: ${remaining.message}`,
    )
    if (parsedVerdict !== 'forget') printBranches(terminal, branches)
    return remaining === null ? exitCodes.ok : exitCodes.failed
  })
}

/** If the safety rules refuse the operator's verdict, the command line itself is still valid, so that is not a usage error. */
function rethrowRefusal(error: unknown): never {
  if (!HeadraceError.is(error)) throw error
  if (error.code === 'option-invalid') throw new CliError(exitCodes.failed, 'resolve-refused', error.message)
  throw error.code === 'transaction-heuristic' ? new CliError(exitCodes.failed, error.code, error.message) : error
}

function describeAction({ gid, branches }: Doubt, verdict: DoubtVerdict): string {
  const prepared = branches.filter(({ state }) => state === 'prepared').map(({ participant }) => participant)
  const where = prepared.length === 0 ? 'no database' : prepared.join(' and ')
  if (verdict === 'forget') return `Forget ${gid}, and drop its records`
  return `${verdict === 'commit' ? 'Commit' : 'Roll back'} ${gid} in ${where}`
}

async function withDeployments(
  flags: DatabaseFlags,
  openOptions: OpenOptions,
  run: (deployments: Deployments) => Promise<number>,
): Promise<number> {
  const deployments = await openDeployments(flags, openOptions)
  try {
    return await run(deployments)
  } finally {
    await deployments.close()
  }
}

function deploymentOf(gid: string): string {
  const parts = parseGid(gid)
  if (parts === null) throw usageError(`'${gid}' is not a Headrace gid.`, 'headrace tx ls lists the transactions in doubt.')
  return parts.deployment
}

const singleDeployment = ({ deployments }: Deployments): Deployment => deployments[0] as Deployment

async function requireDoubt(deployments: Deployments, gid: string): Promise<Doubt> {
  const doubt = await showDoubt(singleDeployment(deployments), gid)
  if (doubt !== null) return doubt
  const { unavailable } = deployments
  if (unavailable.length > 0)
    throw new CliError(
      exitCodes.unavailable,
      'doubt-unknown',
      `${gid} is not in doubt in the databases that answered.`,
      unavailable.map(({ message }) => `Not checked: ${message}`).join('\n'),
    )
  const markers = await Promise.all(
    deployments.databases.map(async (name) => ({ name, marker: await singleDeployment(deployments).participant(name).marker(gid) })),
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
