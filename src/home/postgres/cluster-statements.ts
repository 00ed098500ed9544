/** The statements by which nodes share a home in PostgreSQL, as parts of a message. */
import type { Row } from '../../databases/contract.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { ClusterState, NodeInfo, NodeRow, Ownership, ObservedBatch, ServerBatch, Invalidations } from '../cluster-contract.ts'
import { invalidationSlots } from './statements.ts'

const query = (text: string, ...values: readonly (string | number | boolean)[]): PipelineStatement => ({
  text,
  values: values.map(String),
  cacheable: true,
  rows: true,
})

export const selectOwner = (): PipelineStatement => query('select app, queue from headrace.headrace_home')

/** What a node says of itself, and whether its sessions are its own, so that a lock tells that it lives. */
export type StoredNodeInfo = NodeInfo & { readonly pooled: boolean }

/** A row when the node is in: it is new, or the one before it of this name gave no sign for so long. */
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

/** The lock of an owner, by the name of its opening. Its session holds it alone, and others try to share it. */
const ownerLock = (owner: string): string => `hashtextextended(${owner}, 4712)`

/** Not waited for: a session that was lost, and that the server still has, holds it as well. */
export const tryOwnerLock = (owner: string): PipelineStatement => query(`select pg_try_advisory_lock(${ownerLock('$1')}) as held`, owner)
export const releaseLocks = (): PipelineStatement => query('select pg_advisory_unlock_all()')

/** A sign of life: a row when the node is in. It waits for whoever takes home from this node. */
export const heartbeat = (name: string, incarnation: string, info: StoredNodeInfo): PipelineStatement =>
  query(
    'update headrace.headrace_node set beat = beat + 1, beat_at = clock_timestamp(), about = $3 where name = $1 and life = $2 returning 1',
    name,
    incarnation,
    JSON.stringify(info),
  )

/** The last sign of the node that owns home. It gives no other until this transaction has ended. */
export const lockOwnerHeartbeat = (): PipelineStatement =>
  query('select beat, about from headrace.headrace_node where name = (select node from headrace.headrace_home) for share')

/** When the server was started: that of a standby differs from that of the server whose place it takes. */
const serverStart = '(extract(epoch from pg_postmaster_start_time()) * 1000)::bigint as server'

/** What there is to know of home and its nodes: a row for each node, or one if there is none. */
export const clusterState = (): PipelineStatement =>
  query(`select ${serverStart}, home.node, home.owner, home.epoch, home.batch, home.closed, home.successor, home.secret,
  pg_try_advisory_xact_lock_shared(${ownerLock('home.owner')}) as free,
  known.name, known.joined, known.beat, known.draining, known.about,
  extract(epoch from clock_timestamp() - known.beat_at) * 1000 as silent_ms
from (select 1) as always left join headrace.headrace_home as home on home.one left join headrace.headrace_node as known on true`)

/** A row when the table of the nodes, which has this node, is part of a subscription. */
export const subscribed = (): PipelineStatement =>
  query('select 1 from pg_subscription_rel where srrelid in (select tableoid from headrace.headrace_node)')

/** A row when any subscription of this database is at work. Not every role may read `pg_subscription.oid`. */
export const subscribing = (): PipelineStatement =>
  query('select 1 from pg_subscription join pg_database on pg_database.oid = subdbid where subenabled and datname = current_database()')

/** By the limits of the server, the database and the role. Every role may count sessions, though it may not see what they are. */
export const connectionsLeft = (): PipelineStatement =>
  query(`select least(
  current_setting('max_connections')::int - current_setting('superuser_reserved_connections')::int
    - coalesce(current_setting('reserved_connections', true)::int, 0) - count(*),
  (select nullif(datconnlimit, -1) from pg_database where datname = current_database()) - count(*) filter (where datname = current_database()),
  (select nullif(rolconnlimit, -1) from pg_roles where rolname = session_user) - count(*) filter (where usename = session_user)
) as free from pg_stat_activity where datid is not null and usesysid is not null`)

export function clusterStateIn(rows: readonly Row[]): ClusterState {
  const [first = {}] = rows
  const nodeRows = rows.filter(({ name }) => name !== null)
  const ownerRow = nodeRows.find(({ name }) => name === first['node'])
  return {
    ownership: (first['owner'] ?? null) === null ? null : ownershipIn(first, ownerRow),
    batch: Number(first['batch'] ?? 0),
    server: String(first['server']),
    secret: String(first['secret'] ?? ''),
    nodes: nodeRows.map(nodeIn).sort((a, b) => a.joined - b.joined),
  }
}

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

/** Nodes of an older version do not say whether they are fit. */
export const nodeInfoIn = (row: Row): StoredNodeInfo =>
  Object.assign({ fit: true }, JSON.parse(String(row['about'])) as Omit<StoredNodeInfo, 'fit'>)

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

/** Servers that the name of an opening lists. */
const takeoversMax = 4

/**
 * The name of an opening of home. It also names the reign before it, when that
 * ended in order: then no batch that a node has seen of it is lost. And it names the
 * last servers, each with the lowest batch at which home was taken there (`lost-batch-detector.ts`).
 */
export function nextOwnerName({ ownership: before, server, batch }: ClusterState, name: string): string {
  const earlier = takeoversOf(before)
  const here = earlier[0]?.server === server ? earlier.shift() : undefined
  const all = [{ server, batch: Math.min(here?.batch ?? batch, batch) }, ...earlier].slice(0, takeoversMax)
  return [name, before?.closed === true ? before.term : '-', ...all.map((each) => `${each.server}@${each.batch}`)].join(' ')
}

/** Where home was taken, the latest first. A node of 0.2.0 that takes home leaves none. */
export function takeoversOf(ownership: Ownership | null): ServerBatch[] {
  return (ownership?.owner.split(' ').slice(2) ?? []).map((each) => {
    const [server = '', batch] = each.split('@')
    return { server, batch: Number(batch) }
  })
}

/** An owner raises its epoch when it cannot know what became of a batch: from then on the numbers may be those of other batches. */
const termOf = ({ owner, epoch }: Row): string => `${String(owner).split(' ')[0]}:${String(epoch)}`

/** One snapshot: how far home is, and what the batches since then made old. */
export const invalidatedSince = (since: number): PipelineStatement =>
  query(
    `select ${serverStart}, pg_is_in_recovery() as behind, home.owner, home.epoch, home.batch, stale.keys from headrace.headrace_home as home
left join generate_series(greatest($1::bigint + 1, home.batch - ${invalidationSlots - 1}), home.batch) as later (n) on true
left join headrace.headrace_stale as stale on stale.place = later.n % ${invalidationSlots} and stale.batch = later.n
where home.one`,
    since,
  )

export function invalidationsIn(rows: readonly Row[], since: ObservedBatch | null): Invalidations {
  const home = rows[0] ?? { owner: '', epoch: 0, batch: 0 }
  // A standby may not have the last writes yet, and nobody knows what it reads next.
  if (home['behind'] === true)
    throw new HeadraceError(
      'engine-unavailable',
      'The PostgreSQL server that hosts home is a standby, and may not have the last writes yet.',
    )
  const seen = { server: String(home['server']), term: termOf(home), batch: Number(home['batch']) }
  const continues = since?.server === seen.server && [seen.term, String(home['owner']).split(' ')[1]].includes(since.term)
  // What was seen may be lost, since the server or an owner has failed, or too many batches have gone by to know.
  if (!continues || seen.batch < since.batch || seen.batch - since.batch > invalidationSlots) return { seen, keys: null }
  const lists = rows.flatMap(({ keys }) => (keys === null ? [] : [JSON.parse(String(keys)) as string[] | null]))
  return { seen, keys: lists.includes(null) ? null : (lists as string[][]).flat() }
}
