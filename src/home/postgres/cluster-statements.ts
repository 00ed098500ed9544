/** Builds the SQL statements that nodes use to share a home in PostgreSQL. The statements can be pipelined in one message to the server. */
import type { Row } from '../../databases/contract.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import {
  type ClusterState,
  type NodeInfo,
  type NodeRow,
  type Ownership,
  type ObservedBatch,
  type ServerBatch,
  type Invalidations,
  tagKeyPrefix,
} from '../cluster-contract.ts'
import { sealedOwner } from '../partition-contract.ts'
import { invalidationSlots } from './statements.ts'

const query = (text: string, ...values: readonly (string | number | boolean)[]): PipelineStatement => ({
  text,
  values: values.map(String),
  cacheable: true,
  rows: true,
})

export const selectOwner = (): PipelineStatement => query('select app, queue from headrace.headrace_home')

/**
 * The information that is stored about a node. `pooled` is true if the node connects through a connection pooler. A
 * session lock then cannot show whether the node is alive. `tagging` is the `taggingKey` of an owner, followed by its name.
 */
export type StoredNodeInfo = NodeInfo & { readonly pooled: boolean; readonly tagging?: string | undefined }

/** Returns a row on success. A node with the same name is replaced only if it has sent no heartbeat for `silentMsMin`. */
export const upsertNode = (name: string, incarnation: string, info: StoredNodeInfo, silentMsMin: number): PipelineStatement =>
  query(
    `insert into headrace.headrace_node as known (name, life, joined, beat, beat_at, draining, about)
values ($1, $2, (select coalesce(max(joined), 0) + 1 from headrace.headrace_node), 1, clock_timestamp(), false, $3)
on conflict (name) do update set life = excluded.life, joined = excluded.joined, beat = known.beat + 1, beat_at = excluded.beat_at,
  draining = known.draining and known.life = excluded.life, about = excluded.about
where known.life = excluded.life or abs(extract(epoch from excluded.beat_at - known.beat_at)) * 1000 > $4::int
returning 1`,
    name,
    incarnation,
    JSON.stringify(info),
    silentMsMin,
  )

/** The owner's session holds this advisory lock exclusively. Other nodes try it in shared mode to see if the owner is alive. */
const ownerLock = (owner: string): string => `hashtextextended(${owner}, 4712)`

/** Does not wait. A lost session that the server has not closed yet may still hold the lock. */
export const tryOwnerLock = (owner: string): PipelineStatement => query(`select pg_try_advisory_lock(${ownerLock('$1')}) as held`, owner)
export const releaseLocks = (): PipelineStatement => query('select pg_advisory_unlock_all()')

/** Writes a heartbeat, and returns a row if the node is still registered. Blocks while another node is taking over home from this node. */
export const heartbeat = (name: string, incarnation: string, info: StoredNodeInfo): PipelineStatement =>
  query(
    'update headrace.headrace_node set beat = beat + 1, beat_at = clock_timestamp(), about = $3 where name = $1 and life = $2 returning 1',
    name,
    incarnation,
    JSON.stringify(info),
  )

/** The owner's node cannot write another heartbeat until this transaction ends. */
export const lockOwnerHeartbeat = (): PipelineStatement =>
  query('select beat, about from headrace.headrace_node where name = (select node from headrace.headrace_home) for share')

/** The start time identifies the server. After a failover, the promoted standby has another one than the old primary. */
const serverStart = '(extract(epoch from pg_postmaster_start_time()) * 1000)::bigint as server'

/** Reads the state of home and of all nodes. Returns one row per node, or a single row if no node is registered. */
export const clusterState = (): PipelineStatement =>
  query(`select ${serverStart}, home.node, home.owner, home.epoch, home.batch, home.closed, home.successor, home.secret,
  pg_try_advisory_xact_lock_shared(${ownerLock('home.owner')}) as free,
  known.name, known.joined, known.beat, known.draining, known.about,
  extract(epoch from clock_timestamp() - known.beat_at) * 1000 as silent_ms
from (select 1) as always left join headrace.headrace_home as home on home.one left join headrace.headrace_node as known on true`)

/** Applies the limits of the server, the database and the role. Every role can count sessions, even without their details. */
export const connectionsLeft = (): PipelineStatement =>
  query(`select least(
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*),
  (select nullif(datconnlimit, -1) from pg_database where datname = current_database()) - count(*) filter (where datname = current_database()),
  (select nullif(rolconnlimit, -1) from pg_roles where rolname = session_user) - count(*) filter (where usename = session_user)
) as free from pg_stat_activity where datid is not null and usesysid is not null`)

/** The name of the row in the node table that holds back home's owner. No node can have this name. */
const holdName = '(hold)'
/** A hold ends by itself if it is not renewed for this long. */
export const holdMsMax = 4_000

/** Starts or renews the hold. The row is not a node, and `clusterStateIn` leaves it out. */
export const renewHold = (): PipelineStatement =>
  query(
    `insert into headrace.headrace_node (name, life, joined, beat, beat_at, draining, about) values ($1, '', 0, 1, clock_timestamp(), true, $2)
on conflict (name) do update set beat_at = excluded.beat_at returning 1`,
    holdName,
    JSON.stringify({ commands: [], fit: false }),
  )

export const endHold = (): PipelineStatement => leave(holdName, '')

export const liveNodes = (ms: number): PipelineStatement =>
  query(
    'select name, about from headrace.headrace_node where name <> $1 and extract(epoch from clock_timestamp() - beat_at) * 1000 < $2::int',
    holdName,
    ms,
  )

const isNodeRow = ({ name }: Row): boolean => name !== null && name !== holdName

export function clusterStateIn(rows: readonly Row[]): ClusterState {
  const [first = {}] = rows
  const nodeRows = rows.filter(isNodeRow)
  const isHeld = rows.some((row) => row['name'] === holdName && Math.abs(Number(row['silent_ms'])) < holdMsMax)
  const ownerRow = nodeRows.find(({ name }) => name === first['node'])
  return {
    ownership: (first['owner'] ?? null) === null ? null : ownershipIn(first, ownerRow),
    batch: Number(first['batch'] ?? 0),
    server: String(first['server']),
    secret: String(first['secret'] ?? ''),
    nodes: nodeRows.map(nodeIn).sort((a, b) => a.joined - b.joined),
    ...(isHeld && { isHeld }),
  }
}

/** Returns the nodes that run another version of Headrace, each with the time since its last heartbeat. */
export const otherVersionsIn = (rows: readonly Row[], version: string): { node: NodeRow; silentMs: number }[] =>
  rows
    .filter(isNodeRow)
    .map((row) => ({ node: nodeIn(row), silentMs: Math.abs(Number(row['silent_ms'])) }))
    .filter(({ node }) => node.about.version !== version)

function ownershipIn(home: Row, ownerRow: Row | undefined): Ownership {
  const pooled = ownerRow !== undefined && nodeInfoIn(ownerRow).pooled
  return {
    node: String(home['node']),
    owner: String(home['owner']),
    epoch: Number(home['epoch']),
    term: termOf(home),
    closed: home['closed'] === true,
    successor: home['successor'] as string | null,
    ended: home['free'] === true && !pooled,
    silentMs: ownerRow === undefined ? Number.POSITIVE_INFINITY : Number(ownerRow['silent_ms']),
  }
}

export const nodeInfoIn = (row: Row): StoredNodeInfo => JSON.parse(String(row['about'])) as StoredNodeInfo

function nodeIn(row: Row): NodeRow {
  const { pooled: _, ...info } = nodeInfoIn(row)
  return {
    name: String(row['name']),
    joined: Number(row['joined']),
    beat: Number(row['beat']),
    draining: row['draining'] === true,
    about: info,
  }
}

export const proposeSuccessor = (successor: string): PipelineStatement =>
  query('update headrace.headrace_home set successor = $1 where not closed returning 1', successor)

export const drain = (name: string, draining: boolean): PipelineStatement =>
  query('update headrace.headrace_node set draining = $2::boolean where name = $1 returning 1', name, draining)

export const removeNode = (name: string, heartbeatCount: number): PipelineStatement =>
  query('delete from headrace.headrace_node where name = $1 and beat = $2::bigint returning 1', name, heartbeatCount)

export const leave = (name: string, incarnation: string): PipelineStatement =>
  query('delete from headrace.headrace_node where name = $1 and life = $2 returning 1', name, incarnation)

/** The maximum number of servers that an owner's name lists (see `nextOwnerName`). */
const takeoversMax = 4

/**
 * Builds the unique name under which a new owner opens home. The name also records two facts:
 * - The id of the previous term, if its owner closed home cleanly. In that case, no batch that a node saw during that
 *   term has been lost.
 * - The database servers that most recently hosted home, each with the lowest batch number at which a takeover happened
 *   on that server (see `lost-batch-detector.ts`).
 */
export function nextOwnerName({ ownership: before, server, batch }: ClusterState, name: string): string {
  const earlier = takeoversOf(before)
  const here = earlier[0]?.server === server ? earlier.shift() : undefined
  const all = [{ server, batch: Math.min(here?.batch ?? batch, batch) }, ...earlier].slice(0, takeoversMax)
  return [name, before?.closed === true ? before.term : '-', ...all.map((each) => `${each.server}@${each.batch}`)].join(' ')
}

/** Returns the takeovers that the owner's name lists, newest first. A stored name may list none. */
export function takeoversOf(ownership: Ownership | null): ServerBatch[] {
  return (ownership?.owner.split(' ').slice(2) ?? []).map((each) => {
    const [server = '', batch] = each.split('@')
    return { server, batch: Number(batch) }
  })
}

/**
 * A term's id includes the epoch, because an owner raises its epoch when it does not know whether a batch committed.
 * After that, the same batch numbers may refer to different batches.
 */
const termOf = ({ owner, epoch }: Row): string => `${String(owner).split(' ')[0]}:${String(epoch)}`

/**
 * Reads home's last batch, the cache keys that were invalidated after batch `since`, and the cache keys of the
 * unfinished batches, from a single snapshot. Only one of the rows has the keys of the unfinished batches.
 *
 * Until home's table is analysed, the planner expects it to have many rows. Without the limit, the server would then
 * JIT-compile the statement on every execution, which takes 200 ms.
 */
export const invalidatedSince = (since: number, taggingKey = ''): PipelineStatement =>
  query(
    `select ${serverStart}, pg_is_in_recovery() as behind, home.owner, home.epoch, home.batch, home.tagged, stale.keys,
  (select keys from headrace.headrace_stale where place = -1 and coalesce(later.n, home.batch) = home.batch) as unfinished
from (select owner, epoch, batch,
    $2 <> '' and exists (select from headrace.headrace_node where name = node and strpos(about, $2 || owner) > 0) as tagged
  from headrace.headrace_home where one limit 1) as home
left join generate_series(greatest($1::bigint + 1, home.batch - ${invalidationSlots - 1}), home.batch) as later (n) on true
left join headrace.headrace_stale as stale on stale.place = later.n % ${invalidationSlots} and stale.batch = later.n`,
    since,
    taggingKey,
  )

export function invalidationsIn(rows: readonly Row[], since: ObservedBatch | null, taggingKey?: string): Invalidations {
  const home = rows[0] ?? { owner: '', epoch: 0, batch: 0 }
  // A standby server may lack the latest writes, and there is no way to know how current its next read will be.
  if (home['behind'] === true)
    throw new HeadraceError(
      'engine-unavailable',
      'The PostgreSQL server that hosts home is a standby, and may not have the last writes yet.',
    )
  const unfinished = rows.flatMap((row) => JSON.parse(String(row['unfinished'] ?? '[]')) as (string[] | null)[])
  const isTagged = home['tagged'] === true && unfinished.every((keys) => keys?.includes(taggingKey as string) !== false)
  const seen = { server: String(home['server']), term: termOf(home), batch: Number(home['batch']), isTagged }
  // Other homes have replaced a sealed home, and their invalidations are not recorded here.
  if (home['owner'] === sealedOwner) return { seen, keys: null }
  const continues = since?.server === seen.server && [seen.term, String(home['owner']).split(' ')[1]].includes(since.term)
  // Invalidate the whole cache, for one of two reasons. A database server or an owner has failed, so batches that the cache saw
  // may be lost. Or so many batches have committed since the last check that their invalidations are no longer stored.
  if (!continues || seen.batch < since.batch || seen.batch - since.batch > invalidationSlots) return { seen, keys: null }
  const lists = rows.flatMap(({ keys }) => (keys === null ? [] : [JSON.parse(String(keys)) as string[] | null]))
  lists.push(...unfinished)
  // During a deployment, the owner may have other live tables than this node. Any of its batches may then change any live result.
  const mayLackTags = taggingKey !== undefined && !(isTagged && since.isTagged === true)
  if (mayLackTags && (seen.batch > since.batch || unfinished.length > 0)) lists.push([tagKeyPrefix])
  return { seen, keys: lists.includes(null) ? null : (lists as string[][]).flat() }
}
