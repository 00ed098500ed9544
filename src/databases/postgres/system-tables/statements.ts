/** Builds the statements that transactions run on Headrace's own tables in PostgreSQL (`tables.ts`). */
import { decisionColumns, type Exchange } from '../../sql/system-tables.ts'
import type { Decision, PartitionEpoch } from '../../participant-contract.ts'
import { lockIdOf, lockValues } from '../epoch-locks.ts'
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { arrayOf, literal } from '../methods/values.ts'

/** For a text that is sent repeatedly, and so may be cached as a prepared statement. */
export const cachedPart = (text: string): PipelineStatement => ({ text, values: [], cacheable: true, rows: false })
/** For a text that must not be cached, for example because it contains literal values. */
export const uncachedPart = (text: string): PipelineStatement => ({ text, values: [], cacheable: false, rows: false })

/** Every transaction runs this, because a reload of the configuration also changes `synchronous_commit` in open sessions. */
export const syncCommitPart = cachedPart(
  "select set_config('synchronous_commit', coalesce(nullif(current_setting('synchronous_commit'), 'off'), 'on'), true)",
)

/** The name must be unique in the cluster. Several of its databases can share a gid, so the participant's name is appended. */
export const preparedName = (gid: string, participant: string): string => `${gid}.${participant}`

export const markerPart = (gid: string, participant: string): PipelineStatement => ({
  text: 'insert into headrace.headrace_branch (gid, participant, committed) values ($1, $2, true)',
  values: [gid, participant],
  cacheable: true,
  rows: false,
})

export const decisionPart = ({ gid, verdict, participants, decidedAt }: Decision): PipelineStatement => ({
  text: `insert into headrace.headrace_decision (${decisionColumns}) values ($1, $2, $3, $4)`,
  values: [gid, verdict, JSON.stringify(participants), String(Math.trunc(decidedAt))],
  cacheable: true,
  rows: false,
})

/** Inserts an 'aborted' marker unless the branch already has a marker, and selects the stored marker. */
export function markAbortedSql(gid: string, participant: string): string {
  return `insert into headrace.headrace_branch (gid, participant, committed) values ('${gid}', ${literal(participant)}, false) on conflict (gid, participant) do nothing; ${selectMarker(gid, participant)}`
}

export function selectMarker(gid: string, participant: string): string {
  return `select committed from headrace.headrace_branch where gid = '${gid}' and participant = ${literal(participant)}`
}

/** Selects the gids in $1 that the participant $2 has committed. */
export const selectMarked = 'select gid from headrace.headrace_branch where gid = any($1::text[]) and participant = $2 and committed'

/** Selects up to $3 gids with the prefix $1 that the participant $2 has committed. */
export const selectMarkers =
  "select gid from headrace.headrace_branch where gid >= $1 and gid < $1 || '~' and participant = $2 and committed limit $3"

/** Implements `Participant.exchange` as a single statement, because a pooler could send a second one to a different server. */
export const exchangePart = ({ needs, adds, drops }: Exchange, participant: string): PipelineStatement => ({
  text: `with found as (select cardinality($1::text[]) = count(*) as whole from (
  select gid from headrace.headrace_branch where gid = any($1::text[]) and participant = $2 and committed
  union select gid from headrace.headrace_decision where gid = any($1::text[])) as each),
added as (insert into headrace.headrace_decision (${decisionColumns})
  select $4::text, $5::text, $6::text, $7::bigint from found where whole and $4::text is not null on conflict (gid) do nothing),
decisions as (delete from headrace.headrace_decision where gid = any($3::text[]) and (select whole from found)),
markers as (delete from headrace.headrace_branch where gid = any($3::text[]) and participant = $2 and (select whole from found))
select whole from found`,
  values: [
    arrayOf([...new Set(needs)], 'gid'),
    participant,
    arrayOf(drops, 'gid'),
    ...(adds === null ? [null, null, null, null] : decisionPart(adds).values),
  ],
  cacheable: false,
  rows: true,
})

/** The SQL returns the stored decision. */
export function insertDecisionIfAbsentSql({ gid, verdict, participants, decidedAt }: Decision): string {
  return `insert into headrace.headrace_decision (${decisionColumns}) values ('${gid}', '${verdict}', ${literal(JSON.stringify(participants))}, ${Math.trunc(decidedAt)}) on conflict (gid) do nothing; select ${decisionColumns} from headrace.headrace_decision where gid = '${gid}'`
}

/**
 * Reads the epochs, and locks them until the transaction ends. The locks are shared, so that one owner's transactions
 * can run concurrently. A process that raises an epoch either waits for these transactions, or finds them by their
 * owner's advisory lock and terminates them.
 */
export function lockEpochsParts(epochs: readonly PartitionEpoch[]): PipelineStatement[] {
  return [...new Set(epochs.map(({ deployment }) => deployment))].map((deployment) => {
    const owned = epochs.filter((each) => each.deployment === deployment)
    return {
      text: `select deployment, part, epoch from headrace.headrace_epoch
where deployment = $1 and part = any($2::bigint[]) and (select pg_advisory_xact_lock_shared($3::int, $4::int)) is not null
order by part for share`,
      values: [
        deployment,
        `{${owned.map(({ partition }) => Math.trunc(partition)).join(',')}}`,
        ...lockValues(lockIdOf(deployment), Math.max(...owned.map(({ epoch }) => epoch))),
      ],
      cacheable: true,
      rows: true,
    }
  })
}

/**
 * Inserts or raises one row per partition. If any given epoch is lower than the stored one, the statement changes
 * nothing and returns immediately, even if other transactions have locked the rows.
 */
export const raiseEpochsPart = (epochs: readonly PartitionEpoch[]): PipelineStatement => ({
  text: `insert into headrace.headrace_epoch as seen (deployment, part, epoch)
with asked as (select * from unnest($1::text[], $2::bigint[], $3::bigint[]) as each (deployment, part, epoch))
select deployment, part, epoch from asked
where not exists (select from headrace.headrace_epoch as known join asked using (deployment, part) where known.epoch > asked.epoch) order by 1, 2
on conflict (deployment, part) do update set epoch = excluded.epoch where seen.epoch <= excluded.epoch`,
  values: [
    arrayOf(
      epochs.map(({ deployment }) => deployment),
      'deployment',
    ),
    arrayOf(
      epochs.map(({ partition }) => partition),
      'part',
    ),
    arrayOf(
      epochs.map(({ epoch }) => epoch),
      'epoch',
    ),
  ],
  cacheable: true,
  rows: false,
})
