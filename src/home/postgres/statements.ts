/**
 * Builds the SQL statements for a home in PostgreSQL. The statements can be pipelined in one message to the server.
 *
 * Keys are stored as JSON, because PostgreSQL text cannot contain the NUL character.
 * `databases/postgres/system-tables/system-schema.ts` replaces the schema name `headrace` with the tables' actual schema.
 *
 * The backlog can grow from zero to millions of rows faster than the planner's statistics are updated. So every
 * statement that searches for commands, dead letters or events is planned on each execution, and only one index matches
 * its sort order (see `cost.long.test.ts`).
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { arrayOf } from '../../databases/postgres/methods/values.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import type { BlockedKey, DeadLetter, Entry, InheritedBatch, KnownId, ParkedPage, QueuedEvent, StoredEvent } from '../contract.ts'
import { type DeadEvent, deadItemOf, topicPrefixOf, isDeadEventSql, toStoredEvent } from '../dead-events.ts'
import { serializeRotation, type TableRotation } from './table-rotation.ts'

type Value = string | number | boolean | null

const part = (rows: boolean, text: string, values: readonly Value[]): PipelineStatement => ({
  text,
  values: values.map((value) => (value === null ? null : String(value))),
  cacheable: true,
  rows,
})
export const query = (text: string, ...values: readonly Value[]): PipelineStatement => part(true, text, values)
export const write = (text: string, ...values: readonly Value[]): PipelineStatement => part(false, text, values)
/** Is planned on every execution. A plan that was cached while the table was small would scan it after it has grown. */
export const uncachedQuery = (text: string, ...values: readonly Value[]): PipelineStatement => ({
  ...query(text, ...values),
  cacheable: false,
})
export const list = (values: readonly SqlValue[]): string => arrayOf(values, 'headrace')
export const listOf = <T>(items: readonly T[], value: (item: T) => SqlValue): string => list(items.map(value))

// The single row that records the owner of home. Frequent statements select the row by its key, `one`, to avoid a table scan.
// After a reader such as pg_dump has run for hours, the row is behind thousands of empty pages that vacuum cannot release.

export interface HomeRow {
  readonly owner: string
  readonly epoch: number
  /** The number of the last committed batch. */
  readonly batch: number
  readonly position: number
  readonly openMs: number
  readonly rotation: TableRotation
  /** The position of the command that is currently running alone, a `triedBatch`, or null. */
  readonly tried: number | null
  readonly closed: boolean
}

/**
 * Builds the fence statement, which is sent with every commit. It advances home from the last batch that the owner
 * knows to the next batch. If the owner, epoch or batch in home's row does not match, a division by zero aborts the
 * commit.
 */
export function advanceHome({ owner, epoch, batch }: HomeRow, { position, openMs, rotation, tried, closed }: HomeRow): PipelineStatement {
  return write(
    `with held as (
  update headrace.headrace_home set batch = batch + 1, position = $4, open_ms = $5, turns = $6, tried = $7, closed = $8
  where one and owner = $1 and epoch = $2 and batch = $3 returning 1
) select 1 / count(*) from held`,
    owner,
    epoch,
    batch,
    position,
    openMs,
    serializeRotation(rotation),
    tried,
    closed,
  )
}

/** Makes the server terminate this transaction if the client is idle for `ms`. */
export const endIfIdle = (ms: number): PipelineStatement => write(`set local idle_in_transaction_session_timeout = ${ms}`)

/** Reads the committed state of home's row, without waiting for a session that has locked the row. */
export const selectHomeUnlocked = (): PipelineStatement =>
  query('select app, identity, node, owner, epoch, batch, position, open_ms, turns, tried, closed, queue from headrace.headrace_home')
export const selectHomeForUpdate = (): PipelineStatement => query(`${selectHomeUnlocked().text} for update`)

export const insertHome = (
  app: string,
  identity: string,
  secret: string,
  node: string,
  { owner, epoch, batch, position, rotation, closed }: HomeRow,
  queue: string | null,
): PipelineStatement =>
  write(
    `insert into headrace.headrace_home (app, identity, secret, node, owner, newer_owner, epoch, batch, position, open_ms, turns, closed, queue)
values ($1, $2, $3, $4, $5, $5, $10, $11, $8, 0, $6, $9, $7)`,
    app,
    identity,
    secret,
    node,
    owner,
    serializeRotation(rotation),
    queue,
    position,
    closed,
    epoch,
    batch,
  )

export const takeOverHome = (node: string, { owner, epoch }: HomeRow, queue: string | null): PipelineStatement =>
  write(
    'update headrace.headrace_home set node = $1, owner = $2, newer_owner = $2, epoch = $3, closed = false, successor = null, queue = $4',
    node,
    owner,
    epoch,
    queue,
  )

export const setSuccessor = (node: string | null): PipelineStatement => write('update headrace.headrace_home set successor = $1', node)

/**
 * Raises the owner's epoch and returns home's last batch. The update waits for a commit that is in progress, and makes
 * the fence refuse a commit that arrives later.
 *
 * Each call must use a higher epoch than any earlier call, so that a delayed earlier call changes nothing.
 */
export const raiseEpoch = (owner: string, epoch: number): PipelineStatement =>
  query('update headrace.headrace_home set epoch = $2 where owner = $1 and epoch < $2 returning batch', owner, epoch)

/** Returns a row if this owner could commit a batch: home still records this owner, and the server is not read-only. */
export const ownedBy = (owner: string): PipelineStatement =>
  query("select owner from headrace.headrace_home where owner = $1 and current_setting('transaction_read_only') = 'off'", owner)

export const positions = (): PipelineStatement => query('select positions from headrace.headrace_home where one')

export const savePositions = (text: string): PipelineStatement => write('update headrace.headrace_home set positions = $1 where one', text)

export const deleteDecisions = (gids: readonly string[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_decision where gid = any($1::text[])', list(gids))

// Statements for waiting commands.

/**
 * Selects the row for each of the given ids, with one index lookup per id. With `id = any(…)` and many ids, the server
 * may start parallel workers, which takes ten times as long.
 *
 * The statement is planned on every execution. These tables can grow from zero to millions of rows during one
 * connection, and a plan for a small table scans the whole table.
 */
export const selectByIds = (table: string, columns: string, ids: readonly string[]): PipelineStatement => ({
  ...query(
    `select known.* from unnest($1::text[]) as wanted (id) cross join lateral (
select ${columns} from ${table} where id = wanted.id limit 1) as known`,
    list(ids),
  ),
  cacheable: false,
})

export const knownAmong = (ids: readonly string[]): PipelineStatement =>
  selectByIds('headrace.headrace_command', 'id, position, digest', ids)

export function knownIn(rows: readonly Row[]): Map<string, KnownId & { readonly position: number }> {
  return new Map(
    rows.map(({ id, position, digest }) => [
      String(id),
      { id: String(id), known: 'waiting', digest: String(digest), position: Number(position) },
    ]),
  )
}

/**
 * Builds a query for the first commands in `commands`, limited by count ($2) and total size ($3). The first command is
 * returned even if it exceeds the size limit.
 */
const limitedEntries = (commands: string): string => `select entry from (
  select entry, position, units, sum(units) over (order by position) as sum
  from (select entry, position, units from ${commands} limit $2) as first
) as summed where sum <= $3 or sum = units order by position`

/**
 * Builds a condition that selects a key's rows in the order of the index on the key. It uses BETWEEN because with `=`
 * the planner may scan the primary key instead, through the rows of all keys.
 */
const ofKey = (key: string): string => `key between ${key} and ${key} order by key, position`

export const waitingAfter = (after: number, limit: number, bytesMax: number): PipelineStatement =>
  uncachedQuery(
    limitedEntries('headrace.headrace_command where position + 0 > $1::bigint and not parked order by position + 0'),
    after,
    limit,
    bytesMax,
  )

/**
 * Selects the first parked commands of the given keys. The per-key limit appears twice.
 *
 * The inner limit is hidden from the planner, so the planner never sorts all commands of a key whose size it
 * underestimates. The outer limit is visible and keeps the estimated cost low. This prevents JIT compilation, which
 * takes longer than a batch.
 */
export const parkedOf = ({ keys, keyLimit, limit, bytesMax }: ParkedPage): PipelineStatement =>
  uncachedQuery(
    limitedEntries(`unnest($1::text[]) as due (wanted) cross join lateral (select * from (
  select * from headrace.headrace_command where parked and ${ofKey('wanted')} limit (select $4::bigint)
) as hidden limit $4) as own order by position`),
    list(keys.map(keyText)),
    limit,
    bytesMax,
    keyLimit,
  )

export const oldestCommand = (): PipelineStatement => uncachedQuery('select entry from headrace.headrace_command order by position limit 1')

/** Reads each table once. The column names match the properties of `Counts`. */
export const counts = (): PipelineStatement =>
  uncachedQuery(`select * from
  (select count(*) as "waiting", coalesce(sum(units), 0)::bigint as "waitingBytes", count(*) filter (where parked) as "parked"
    from headrace.headrace_command) as commands,
  (select count(*) as "blockedKeys" from headrace.headrace_blocked_key) as keys,
  (select count(*) as "dead" from headrace.headrace_dead_letter) as letters,
  (select count(*) as "followUps" from headrace.headrace_follow_up) as follow_ups,
  (select count(*) filter (where not (${isDeadEventSql('event')})) as "events", count(*) filter (where ${isDeadEventSql('event')}) as "deadEvents",
    coalesce(max(n), 0) as "lastEvent" from headrace.headrace_event) as events`)

export const commandsAt = (positions: readonly number[]): PipelineStatement =>
  uncachedQuery('select entry from headrace.headrace_command where position = any($1::bigint[]) order by position', list(positions))

export function entriesIn(rows: readonly Row[]): Entry[] {
  return rows.map(({ entry }) => JSON.parse(String(entry)) as Entry)
}

export const insertCommands = (entries: readonly Entry[], parked: boolean): PipelineStatement =>
  write(
    `insert into headrace.headrace_command (position, id, key, parked, digest, units, entry)
select n, id, key, $4::boolean, digest, units, entry
from unnest($1::bigint[], $2::text[], $3::text[], $5::text[], $6::bigint[], $7::text[]) as given (n, id, key, digest, units, entry)`,
    listOf(entries, ({ position }) => position),
    listOf(entries, ({ id }) => id),
    listOf(entries, ({ key }) => keyText(key)),
    parked,
    listOf(entries, ({ digest }) => digest),
    listOf(entries, ({ input }) => input.length),
    listOf(entries, (entry) => JSON.stringify(entry)),
  )

export const deleteCommands = (positions: readonly number[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_command where position = any($1::bigint[]) returning parked, units', list(positions))

// Statements for blocked keys.

export const keyText = (key: string): string => JSON.stringify(key)

/** Blocks keys, or updates their retry time. `added` is true for a new key, because only an updated row has an `xmax`. */
export const blockKeys = (blocked: readonly { readonly key: string; readonly retryAt: number | null }[]): PipelineStatement =>
  query(
    `insert into headrace.headrace_blocked_key select * from unnest($1::text[], $2::bigint[])
on conflict (key) do update set retry_at = excluded.retry_at returning xmax = 0 as added`,
    listOf(blocked, ({ key }) => keyText(key)),
    listOf(blocked, ({ retryAt }) => retryAt),
  )

/** Blocks the keys of newly parked commands. Keys that are already blocked keep their retry time. */
export const blockKeysIfFree = (keys: Iterable<string>): PipelineStatement =>
  write(
    'insert into headrace.headrace_blocked_key select key, 0 from unnest($1::text[]) as given (key) on conflict (key) do nothing',
    list([...new Set(keys)].map(keyText)),
  )

/**
 * Unblocks each key that has no parked commands left, unless a dead letter blocks the key. Checks `keys`, and the keys
 * of the commands at the positions `leaving`, which the same commit deletes next.
 *
 * Rows are deleted by `ctid`. With a list of keys, the planner would scan the whole table if its statistics show at
 * most one key.
 */
export const freeEmptyKeys = (keys: readonly string[], leaving: readonly number[]): PipelineStatement =>
  uncachedQuery(
    `delete from headrace.headrace_blocked_key where retry_at is not null and ctid = any(array(
  select (select ctid from headrace.headrace_blocked_key where key between wanted and wanted order by key limit 1)
  from (select unnest($1::text[])
    union select (select key from headrace.headrace_command where position = gone) from unnest($2::bigint[]) as gone) as own (wanted)
  where (select position from headrace.headrace_command where parked and position <> all($2::bigint[]) and ${ofKey('wanted')} limit 1) is null))`,
    list(keys.map(keyText)),
    list(leaving),
  )

/** Uses a union that reads each table once, because a join might be planned as a nested loop over both tables. */
export const blockedKeys = (): PipelineStatement =>
  uncachedQuery(`select key, max(retry_at) as retry_at, sum(parked) as parked from (
  select key, retry_at, 0 as parked from headrace.headrace_blocked_key
  union all select key, null, count(*)::integer from headrace.headrace_command where parked group by key
) as each group by key having min(parked) = 0 order by key`)

export function blockedIn(rows: readonly Row[]): BlockedKey[] {
  return rows.map(({ key, retry_at: retryAt, parked }) => ({
    key: JSON.parse(String(key)) as string,
    retryAt: retryAt === null ? null : Number(retryAt),
    parked: Number(parked),
  }))
}

// Statements for dead letters and events.

export const insertDeadLetters = (deadLetters: readonly DeadLetter[]): PipelineStatement =>
  write(
    'insert into headrace.headrace_dead_letter select * from unnest($1::bigint[], $2::text[], $3::boolean[], $4::text[])',
    listOf(deadLetters, ({ position }) => position),
    listOf(deadLetters, ({ key }) => keyText(key)),
    listOf(deadLetters, ({ blocks }) => blocks),
    listOf(deadLetters, (deadLetter) => JSON.stringify(deadLetter)),
  )

export const deadLetters = (after: number, limit: number, bytesMax = Number.MAX_SAFE_INTEGER): PipelineStatement =>
  uncachedQuery(
    `select letter from (
  select position, letter, sum(octet_length(letter)) over (order by position) - octet_length(letter) as before
  from (select position, letter from headrace.headrace_dead_letter where position > $1 order by position limit $2) page) summed
where before < $3 order by position`,
    after,
    limit,
    bytesMax,
  )

export const deadLetterBytes = (positions: readonly number[]): PipelineStatement =>
  uncachedQuery(
    'select position, octet_length(letter) as bytes from headrace.headrace_dead_letter where position = any($1::bigint[])',
    list(positions),
  )

export const deadLetterAt = (position: number): PipelineStatement =>
  uncachedQuery('select letter from headrace.headrace_dead_letter where position = $1', position)

export const deadLettersAt = (positions: readonly number[]): PipelineStatement =>
  uncachedQuery('select letter from headrace.headrace_dead_letter where position = any($1::bigint[]) order by position', list(positions))

/** For each key, selects one dead letter that still blocks it after those at the positions `leaving` are removed. */
export const blockingDeadLetters = (keys: readonly string[], leaving: readonly number[]): PipelineStatement =>
  uncachedQuery(
    `select position, key from unnest($1::text[]) as given (wanted) cross join lateral (
  select position, key from headrace.headrace_dead_letter where blocks and position <> all($2::bigint[]) and ${ofKey('wanted')} limit 1) as own`,
    list([...new Set(keys)].map(keyText)),
    list(leaving),
  )

export function blockingIn(rows: readonly Row[]): Pick<DeadLetter, 'position' | 'key'>[] {
  return rows.map(({ position, key }) => ({ position: Number(position), key: JSON.parse(String(key)) as string }))
}

export const deleteDeadLetters = (positions: readonly number[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_dead_letter where position = any($1::bigint[])', list(positions))

export function deadLettersIn(rows: readonly Row[]): DeadLetter[] {
  return rows.map(({ letter: deadLetter }) => JSON.parse(String(deadLetter)) as DeadLetter)
}

export const insertEvents = (first: number, events: readonly StoredEvent[]): PipelineStatement =>
  write(
    'insert into headrace.headrace_event select $1 + place - 1, event from unnest($2::text[]) with ordinality as given (event, place)',
    first,
    listOf(events, (event) => JSON.stringify(event)),
  )

export const firstEvents = (limit: number, after: number): PipelineStatement =>
  uncachedQuery('select n, event from headrace.headrace_event where n > $2 order by n limit $1', limit, after)

/** Selects the first event with a number in the range (`after`, `last`] that is a dead event or belongs to none of the given topics. */
export const otherEvent = (topics: readonly string[], after: number, last: number): PipelineStatement =>
  uncachedQuery(
    `select n from (select n, event from headrace.headrace_event where n > $2 and n <= $3 order by n offset 0) as span
where split_part(substr(event, 1, 300), ',', 1) <> all($1::text[]) order by n limit 1`,
    list(topics.map(topicPrefixOf)),
    after,
    last,
  )

export const deleteEvents = (numbers: readonly number[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_event where n = any($1::bigint[]) returning 1', list(numbers))

export function eventsIn(rows: readonly Row[]): QueuedEvent[] {
  return rows.map(({ n, event }) => ({ n: Number(n), ...(JSON.parse(String(event)) as StoredEvent) }))
}

export const eventsAt = (numbers: readonly number[]): PipelineStatement =>
  uncachedQuery(`select n, ${isDeadEventSql('event')} as dead from headrace.headrace_event where n = any($1::bigint[])`, list(numbers))

/** Returns the events whose requested state differs from their stored state. `rows` is the result of `eventsAt`. */
export function eventsToMark(events: readonly QueuedEvent[], rows: readonly Row[]): QueuedEvent[] {
  const isDead = new Map(rows.map(({ n, dead }) => [Number(n), dead]))
  return events.filter(({ n, refusal }) => isDead.get(n) === (refusal === undefined))
}

export const reinsertEvents = (events: readonly QueuedEvent[]): PipelineStatement =>
  write(
    'insert into headrace.headrace_event select * from unnest($1::bigint[], $2::text[])',
    listOf(events, ({ n }) => n),
    listOf(events, (event) => JSON.stringify(toStoredEvent(event))),
  )

/** Omits the bodies, which may be large. Cutting at `,"headers":` is safe, because every quote in a JSON string is escaped. */
export const deadEvents = (after: number, limit: number): PipelineStatement =>
  uncachedQuery(
    `select n, split_part(event, ',"headers":', 1) || '}' as head from headrace.headrace_event
where n + 0 > $1::bigint and ${isDeadEventSql('event')} order by n + 0 limit $2`,
    after,
    limit,
  )

export function deadEventsIn(rows: readonly Row[]): DeadItem[] {
  return rows.map(({ n, head }) => deadItemOf(Number(n), JSON.parse(String(head)) as DeadEvent))
}

// Statements that record which cached query results a batch invalidated, so that the other nodes can update their caches.

/** The number of recent batches for which home stores the invalidated cache keys. */
export const invalidationSlots = 1024

/** If a batch invalidates more cache keys than this, home stores null instead, which invalidates all keys. */
const invalidatedKeysMax = 10_000

export const boundedKeys = (keys: readonly string[] | null): readonly string[] | null =>
  keys === null || keys.length > invalidatedKeysMax ? null : keys

export const insertInvalidations = (batch: number, keys: readonly string[] | null): PipelineStatement =>
  write(
    'insert into headrace.headrace_stale (place, batch, keys) values ($1, $2, $3) on conflict (place) do update set batch = excluded.batch, keys = excluded.keys',
    batch % invalidationSlots,
    batch,
    JSON.stringify(boundedKeys(keys)),
  )

// Two further rows of that table record the unfinished batches (unfinished-batches.ts). The row at place -1 has the keys of each
// batch, which every node reads often. The row at place -2 has everything else, which only a new owner reads.

export type UnfinishedBatch = Omit<InheritedBatch, 'ended'>

export const saveUnfinishedBatches = (batches: readonly UnfinishedBatch[]): PipelineStatement =>
  write(
    'insert into headrace.headrace_stale (place, batch, keys) values (-1, 0, $1), (-2, 0, $2) on conflict (place) do update set keys = excluded.keys',
    JSON.stringify(batches.map(({ stale }) => stale)),
    JSON.stringify(batches.map(({ stale: _, ...rest }) => rest)),
  )

export const unfinishedBatches = (): PipelineStatement =>
  query('select keys from headrace.headrace_stale where place < 0 order by place desc')

export function unfinishedBatchesIn(rows: readonly Row[]): UnfinishedBatch[] {
  const [keys = [], batches = []] = rows.map((row) => JSON.parse(String(row['keys'])) as unknown[])
  return batches.map((batch, index) => ({ ...(batch as UnfinishedBatch), stale: keys[index] as string[] | null }))
}

/** Replaces the layout of the partitions in a sealed home. Returns a row if the layout was still `before`. */
export const replaceLayout = (before: string, after: string): PipelineStatement =>
  query('update headrace.headrace_home set positions = $2, epoch = epoch + 1 where positions::jsonb = $1::jsonb returning 1', before, after)
