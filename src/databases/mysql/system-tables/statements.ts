/** Builds the statements that read and write Headrace's own tables in MySQL and MariaDB (`tables.ts`). */
import { checkInteger } from '../../../std/options/bounds.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { BranchEnd, Decision, PartitionEpoch } from '../../participant-contract.ts'
import type { Row } from '../../contract.ts'
import { checkGid, decisionColumns, epochOutdatedError } from '../../sql/system-tables.ts'
import type { Layout } from './table-name-layouts.ts'
import type { Quote } from '../methods/values.ts'

const epochsMax = 10_000
/** The name must fit in its column together with the name of the database handle, which has at most 32 characters. */
const deploymentLengthMax = 160

/** The XA id contains the participant's name as well as the gid, because two participants may be on the same server. */
export const xidOf = (gid: string, participant: string): string => `'${gid}','${participant}'`

export const markerInsert = (layout: Layout, gid: string, participant: string, end: BranchEnd): string =>
  `insert into ${layout.branches} (gid, participant, ${layout.endColumn}, session) values (${xidOf(gid, participant)}, ${layout.endValues[end]}, connection_id())`

/** Inserts an 'aborted' marker unless the branch has a marker. Waits for a branch that has written its marker and not ended. */
export const markerSettle = (layout: Layout, gid: string, participant: string): string =>
  `insert into ${layout.branches} (gid, participant, ${layout.endColumn}, session) values (${xidOf(gid, participant)}, ${layout.endValues.aborted}, 0) on duplicate key update gid = gid`

export const markerRead = (layout: Layout, gid: string, participant: string): string =>
  `select ${layout.endColumn} = ${layout.endValues.committed} as committed, session from ${layout.branches} where gid = '${gid}' and participant = '${participant}'`

/** Returns a query for the gids in `list` that the participant has committed. */
export const markedRead = (layout: Layout, list: string, participant: string): string =>
  `select gid from ${layout.branches} where participant = '${participant}' and ${layout.endColumn} = ${layout.endValues.committed} and gid in (${list})`

/** Returns a query for up to `limit` gids with this prefix that the participant has committed. */
export const markersRead = (layout: Layout, prefix: string, participant: string, limit: number): string =>
  `select gid from ${layout.branches} where participant = '${participant}' and ${layout.endColumn} = ${layout.endValues.committed} and gid >= '${prefix}' and gid < '${prefix}~' limit ${Math.trunc(limit)}`

/**
 * Deletes the rows of these quoted gids by primary key lookups. The table has the alias `kept`. With `gid in (…)`, the
 * server would prefer to scan a small table, and would then wait for the locked marker of every prepared branch.
 */
export const deleteByGid = (table: string, gids: readonly string[]): string =>
  `delete kept from (${gids.map((gid) => `select _ascii${gid} collate ascii_bin as gid`).join(' union all ')}) as asked
    straight_join ${table} as kept force index (primary) on kept.gid = asked.gid`

/** Selects a marker's session, and whether it is still connected. Run it under READ UNCOMMITTED to see uncommitted markers. */
export const markerWriterQuery = (layout: Layout, gid: string, participant: string): string =>
  `select session, (select count(*) from information_schema.processlist where id = session) as connected
    from ${layout.branches} where gid = '${gid}' and participant = '${participant}'`

export function decisionInsert(layout: Layout, { gid, verdict, participants, decidedAt }: Decision, quote: Quote): string {
  checkGid(gid)
  return `insert into ${layout.decisions} (${decisionColumns}) values ('${gid}', '${verdict === 'commit' ? 'commit' : 'abort'}', ${quote(JSON.stringify(participants))}, ${Math.trunc(decidedAt)})`
}

/**
 * Returns two statements. The first raises the epochs, and locks their rows until the branch ends. The second reads the
 * resulting epochs.
 *
 * - Each declared database name has separate rows, because the branches of one transaction in the same physical
 *   database must not wait for each other.
 * - The rows are locked exclusively, because MariaDB releases shared locks when a branch is prepared.
 * - The insert comes first. Reading a missing row would take a gap lock, and two sessions that both insert the first
 *   row would block each other.
 * - The rows are locked in key order, so that two branches cannot deadlock.
 */
export function epochStatements(
  { epochs: table, partitionColumn }: Layout,
  epochs: readonly PartitionEpoch[],
  name: string,
  quote: Quote,
): [raise: string, read: string] {
  checkEpochNumbers(epochs)
  const rows = epochs
    .map(({ partition, epoch, ...requested }) => ({ deployment: storedDeployment(requested, name), partition, epoch }))
    .sort((a, b) => (a.deployment === b.deployment ? a.partition - b.partition : a.deployment < b.deployment ? -1 : 1))
  const keys = rows.map(({ deployment, partition }) => `${quote(deployment)}, ${partition}`)
  return [
    `insert into ${table} (deployment, ${partitionColumn}, epoch) values ${rows
      .map(({ epoch }, index) => `(${keys[index]}, ${epoch})`)
      .join(', ')} on duplicate key update epoch = greatest(epoch, values(epoch))`,
    `select cast(deployment as char) as deployment, ${partitionColumn} as part, epoch from ${table} where (deployment, ${partitionColumn}) in (${keys.map((key) => `(${key})`).join(', ')})`,
  ]
}

/** Call this after raising the epochs. Throws 'epoch-outdated' if a stored epoch is higher. */
export function checkEpochs(epochs: readonly PartitionEpoch[], rows: readonly Row[], name: string): void {
  refuseWhere(epochs, rows, name, (highest, epoch) => highest !== epoch)
}

/** Call this before raising the epochs. Throws 'epoch-outdated' if a stored epoch is higher. */
export function refuseOutdated(epochs: readonly PartitionEpoch[], rows: readonly Row[], name: string): void {
  refuseWhere(epochs, rows, name, (highest = 0, epoch) => highest > epoch)
}

function refuseWhere(
  epochs: readonly PartitionEpoch[],
  rows: readonly Row[],
  name: string,
  isOutdated: (highest: number | undefined, epoch: number) => boolean,
): void {
  const keyOf = (deployment: unknown, partition: unknown): string => `${String(partition)} ${String(deployment)}`
  const highestEpochs = new Map(rows.map(({ deployment, part, epoch }) => [keyOf(deployment, part), Number(epoch)]))
  for (const requested of epochs) {
    const highest = highestEpochs.get(keyOf(storedDeployment(requested, name), requested.partition))
    if (isOutdated(highest, requested.epoch)) throw epochOutdatedError(`MySQL '${name}'`, requested, highest)
  }
}

const storedDeployment = ({ deployment }: Pick<PartitionEpoch, 'deployment'>, name: string): string => `${deployment}/${name}`

function checkEpochNumbers(epochs: readonly PartitionEpoch[]): void {
  if (epochs.length > epochsMax)
    throw new HeadraceError('option-invalid', `A branch takes at most ${epochsMax} epochs, not ${epochs.length}.`)
  for (const { deployment, partition, epoch } of epochs) {
    checkInteger('partition', partition, 0, 2_147_483_647)
    checkInteger('epoch', epoch, 0, Number.MAX_SAFE_INTEGER)
    if (deployment.length > deploymentLengthMax)
      throw new HeadraceError('option-invalid', `A deployment has at most ${deploymentLengthMax} letters, not ${deployment.length}.`)
  }
}
