/**
 * Implements `headrace migrate --release`, which lets another home take over an app's databases after the app's home
 * was lost.
 *
 * Invariant: a database is not released while it holds prepared transactions of the lost home, because no other home
 * would ever commit them or roll them back. A database that is the home of the app's other databases is never released.
 */
import type { Participant, ParticipantHandle } from '../../../databases/participant-contract.ts'
import { claimGidOf } from '../../../databases/sql/ownership-claim-key.ts'
import { isOnServer, otherServersOf } from '../../../home/file-locations.ts'
import { deploymentOf } from '../../../home/servers/recovery.ts'
import { confirmAction } from '../shell/confirm.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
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
  /** The deployment that the database belongs to, if any. */
  readonly owner: string | null
  /** The number of prepared transaction branches that the owning deployment has left in the database. */
  readonly prepared: number
  /** True if the owner is a home in this very database, and the app has other databases or partitions. Such a home is not lost. */
  readonly isHome: boolean
}

const warning = [
  "The next home has none of the lost home's ids, so it treats every id as new.",
  'A resent command is applied twice, so stop retries and replays before the app',
  'starts. Commands that were waiting in the lost home are not applied.',
]

export async function releaseDatabases(terminal: Terminal, flags: ReleaseFlags, file: string | undefined): Promise<number> {
  const { app, participants } = await resolveDatabases(file, flags.url)
  if (app === null) throw usageError('--release needs the app file.', 'headrace migrate app.ts --release')
  if (participants.some(({ shards }) => shards !== undefined))
    throw usageError(
      '--release cannot be used with shards, because each shard is its own home.',
      'Restore a lost shard from its backup. See docs/operate/shards.md.',
    )
  const gid = claimGidOf(app.name)
  const opened: Participant[] = []
  try {
    const claims: Claim[] = []
    const { databases, partitions = 1 } = app.definition
    for (const handle of selectParticipants(participants, flags.only)) {
      const hasDependents = partitions > 1 || otherServersOf({ databases, home: handle.name }).length > 0
      const mayBeHome = handle.engine === 'postgres' && databases.every(isOnServer) && hasDependents
      claims.push(await readClaim(handle, gid, mayBeHome, opened))
    }
    const withPrepared = claims.find(({ prepared }) => prepared > 0)
    if (withPrepared !== undefined)
      throw new CliError(
        exitCodes.failed,
        'release-refused',
        `${withPrepared.participant.name} holds ${withPrepared.prepared} prepared transactions of ${withPrepared.owner}, which would never be resolved after a release.`,
        'Resolve them first: headrace tx ls.',
      )
    const owned = claims.filter(isReleased)
    const names = owned.map(({ participant, owner }) => `${participant.name} (of ${owner})`).join(', ')
    if (owned.length > 0) {
      const action = `Let any home of ${app.name} take over ${names} (the current home must be permanently lost, or never be started again)`
      for (const line of warning) terminal.note(line)
      if (!(await confirmAction(terminal, { action, yes: flags.yes }))) return exitCodes.failed
    }
    for (const { participant } of owned) await participant.forget([gid])
    terminal.printJson({
      databases: claims.map((each) => ({ name: each.participant.name, released: isReleased(each), owner: each.owner })),
    })
    for (const claim of claims) terminal.print(`${claim.participant.name}  ${describe(claim)}`)
    return exitCodes.ok
  } finally {
    await Promise.allSettled(opened.map((each) => each.close()))
  }
}

const isReleased = ({ owner, isHome }: Claim): boolean => owner !== null && !isHome

function describe({ owner, isHome }: Claim): string {
  if (owner === null) return 'belonged to no home'
  return isHome ? `not released; it is the home ${owner}` : `released; it belonged to ${owner}`
}

async function readClaim(handle: ParticipantHandle, gid: string, mayBeHome: boolean, opened: Participant[]): Promise<Claim> {
  const participant = await handle.connect({ branchesMax: 1 })
  opened.push(participant)
  const [owner = null] = (await participant.decision(gid))?.participants ?? []
  const prepared = owner === null ? [] : await participant.prepared(`${owner}_`)
  const home = mayBeHome ? await (await import('../../../home/move/existing-home.ts')).readExistingHome(participant) : null
  return { participant, owner, prepared: prepared.length, isHome: home !== null && deploymentOf(home.identity) === owner }
}
