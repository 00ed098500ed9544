/**
 * Implements `headrace migrate --release`, which lets another home take over an app's databases after the app's home
 * was lost.
 *
 * Invariant: a database is not released while it holds prepared transactions of the lost home, because no other home
 * would ever commit them or roll them back.
 */
import type { Participant, ParticipantHandle } from '../../databases/participant-contract.ts'
import { claimGidOf } from '../../databases/sql/ownership-claim-key.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { selectParticipants, resolveDatabases } from '../shell/database-arguments.ts'
import type { Terminal } from '../shell/terminal.ts'

export interface ReleaseFlags {
  readonly url?: readonly string[]
  readonly only?: readonly string[]
  readonly release?: boolean
  readonly yes?: boolean
}

interface Claim {
  readonly participant: Participant
  /** The deployment that the database belongs to. Null if the database belongs to no deployment. */
  readonly owner: string | null
  /** The number of prepared transaction branches that the owning deployment has left in the database. */
  readonly prepared: number
}

/**
 * The warning that is shown when a new home is allowed to take over the databases of a lost home. It is split into
 * lines that fit a terminal.
 */
const warning = [
  "The next home has none of the lost home's ids, so it treats every id as new.",
  'A resent command is applied twice, so stop retries and replays before the app',
  'starts. Commands that were waiting in the lost home are not applied.',
]

/** Runs `headrace migrate --release`, and resolves with the exit code. */
export async function releaseDatabases(terminal: Terminal, flags: ReleaseFlags, file: string | undefined): Promise<number> {
  const { app, participants } = await resolveDatabases(file, flags.url)
  if (app === null) throw new CliError(exitCodes.usage, 'usage', '--release needs the app file.', 'headrace migrate app.ts --release')
  const gid = claimGidOf(app.name)
  const opened: Participant[] = []
  try {
    const claims: Claim[] = []
    for (const handle of selectParticipants(participants, flags.only)) claims.push(await readClaim(handle, gid, opened))
    const withPrepared = claims.find(({ prepared }) => prepared > 0)
    if (withPrepared !== undefined)
      throw new CliError(
        exitCodes.failed,
        'release-refused',
        `${withPrepared.participant.name} holds ${withPrepared.prepared} prepared transactions of ${withPrepared.owner}, which would never be resolved after a release.`,
        'Resolve them first: headrace tx ls.',
      )
    const owned = claims.filter(({ owner }) => owner !== null)
    const names = owned.map(({ participant, owner }) => `${participant.name} (of ${owner})`).join(', ')
    if (owned.length > 0) {
      const action = `Let any home of ${app.name} take over ${names} (the current home must be permanently lost, or never be started again)`
      for (const line of warning) terminal.note(line)
      if (!(await confirmAction(terminal, { action, yes: flags.yes }))) return exitCodes.failed
    }
    for (const { participant } of owned) await participant.forget([gid])
    terminal.printJson({ databases: claims.map(({ participant, owner }) => ({ name: participant.name, released: owner !== null, owner })) })
    for (const { participant, owner } of claims)
      terminal.print(`${participant.name}  ${owner === null ? 'belonged to no home' : `released; it belonged to ${owner}`}`)
    return exitCodes.ok
  } finally {
    await Promise.allSettled(opened.map((each) => each.close()))
  }
}

async function readClaim(handle: ParticipantHandle, gid: string, opened: Participant[]): Promise<Claim> {
  const participant = await handle.connect({ branchesMax: 1 })
  opened.push(participant)
  const [owner = null] = (await participant.decision(gid))?.participants ?? []
  const prepared = owner === null ? [] : await participant.prepared(`${owner}_`)
  return { participant, owner, prepared: prepared.length }
}
