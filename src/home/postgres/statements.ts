/**
 * The statements of a home in PostgreSQL, as parts of a message. Keys stand in the tables as JSON, since PostgreSQL
 * keeps no zero character. `databases/postgres/system-tables/schema.ts` puts the schema that the tables have in place of `headrace`.
 *
 * What waits grows from nothing to millions of rows faster than its statistics change. So a statement that looks for
 * commands, dead letters or events is planned each time, and only one index gives its order (`cost.long.test.ts`).
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import { arrayOf } from '../../databases/postgres/methods/values.ts'
import type { DeadItem } from '../../queue/outbox/feed-contract.ts'
import type { BlockedKey, DeadLetter, Entry, KnownId, ParkedPage, QueuedEvent, StoredEvent } from '../contract.ts'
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
/** Planned each time: a plan that was kept from a small table reads a large one whole. */
export const uncachedQuery = (text: string, ...values: readonly Value[]): PipelineStatement => ({
  ...query(text, ...values),
  cacheable: false,
})
export const list = (values: Iterable<SqlValue>): string => arrayOf(values, 'headrace')
export const listOf = <T>(items: readonly T[], value: (item: T) => SqlValue): string => list(items.map(value))

// The row that says who owns home. Frequent statements ask for its key, `one`: after hours beside
// a reader such as pg_dump, the row is at the end of thousands of empty pages, which no vacuum gives back.

export interface HomeRow {
  readonly owner: string
  readonly epoch: number
  /** Number of the last commit. */
  readonly batch: number
  readonly position: number
  readonly openMs: number
  readonly rotation: TableRotation
  /** The command that is tried alone. */
  readonly tried: number | null
  readonly closed: boolean
}

/**
 * The fence, in the message that commits: home goes from the last batch that its
 * owner knows to the next one, or the division by zero refuses the commit.
 */
export function advanceHome({ owner, epoch, batch }: HomeRow, { position, openMs, rotation, tried, closed }: HomeRow): PipelineStatement {
  return query(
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

/** The server ends this transaction when it hears nothing for so long. */
export const endIfIdle = (ms: number): PipelineStatement => write(`set local idle_in_transaction_session_timeout = ${ms}`)

/** As it is committed, and without waiting for whoever has it. */
export const selectHomeUnlocked = (): PipelineStatement =>
  query('select app, identity, node, owner, epoch, batch, position, open_ms, turns, tried, closed, queue from headrace.headrace_home')
export const selectHomeForUpdate = (): PipelineStatement => query(`${selectHomeUnlocked().text} for update`)

export const insertHome = (
  app: string,
  identity: string,
  secret: string,
  node: string,
  { owner, position, rotation, closed }: HomeRow,
  queue: string | null,
): PipelineStatement =>
  write(
    `insert into headrace.headrace_home (app, identity, secret, node, owner, newer_owner, epoch, batch, position, open_ms, turns, closed, queue)
values ($1, $2, $3, $4, $5, $5, 1, 0, $8, 0, $6, $9, $7)`,
    app,
    identity,
    secret,
    node,
    owner,
    serializeRotation(rotation),
    queue,
    position,
    closed,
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
 * Waits for a commit that may be under way, and shuts it out if it comes later:
 * then home says how far it is. Each time to a higher epoch than was ever asked
 * for, so that one that comes late changes nothing.
 */
export const raiseEpoch = (owner: string, epoch: number): PipelineStatement =>
  query('update headrace.headrace_home set epoch = $2 where owner = $1 and epoch < $2 returning batch', owner, epoch)

/** A row if a batch of this owner would pass the fence. */
export const ownedBy = (owner: string): PipelineStatement =>
  query("select owner from headrace.headrace_home where owner = $1 and current_setting('transaction_read_only') = 'off'", owner)

export const positions = (): PipelineStatement => query('select positions from headrace.headrace_home where one')

export const savePositions = (text: string): PipelineStatement => write('update headrace.headrace_home set positions = $1 where one', text)

// Commands that wait.

/**
 * What tables have for each of these ids, by their index. For `id = any(…)` over
 * many ids a server may start parallel workers, which takes ten times as long. Planned
 * each time: these tables grow from nothing to millions of rows under one connection,
 * and a plan for a small one reads it whole.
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

/** The first of these commands, up to a number and a size, and at least one. */
const limitedEntries = (commands: string): string => `select entry from (
  select entry, position, units, sum(units) over (order by position) as sum
  from (select entry, position, units from ${commands} limit $2) as first
) as summed where sum <= $3 or sum = units order by position`

/** Rows of a key in the order of its index. With `=` the planner may walk the primary key instead, through the rows of all keys. */
const ofKey = (key: string): string => `key between ${key} and ${key} order by key, position`

export const waitingAfter = (after: number, limit: number, bytesMax: number): PipelineStatement =>
  uncachedQuery(
    limitedEntries('headrace.headrace_command where position + 0 > $1::bigint and not parked order by position + 0'),
    after,
    limit,
    bytesMax,
  )

/**
 * The planner cannot see the inner limit, so it never sorts all commands of a key that it takes for few. It sees
 * the outer one, so it never takes the statement for costly and compiles it, which takes longer than a batch.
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

/** By the names of `Counts`. It reads each table once. */
export const counts = (): PipelineStatement =>
  uncachedQuery(`select * from
  (select count(*) as "waiting", coalesce(sum(units), 0)::bigint as "waitingBytes", count(*) filter (where parked) as "parked"
    from headrace.headrace_command) as commands,
  (select count(*) as "blockedKeys" from headrace.headrace_blocked_key) as keys,
  (select count(*) as "dead" from headrace.headrace_dead_letter) as letters,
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

// Blocked keys.

const keyText = (key: string): string => JSON.stringify(key)

/** Tells of each key whether it was free: only a row that was updated has an `xmax`. */
export const blockKeys = (blocked: readonly { readonly key: string; readonly retryAt: number | null }[]): PipelineStatement =>
  query(
    `insert into headrace.headrace_blocked_key select * from unnest($1::text[], $2::bigint[])
on conflict (key) do update set retry_at = excluded.retry_at returning xmax = 0 as added`,
    listOf(blocked, ({ key }) => keyText(key)),
    listOf(blocked, ({ retryAt }) => retryAt),
  )

/** Blocks keys for the commands that were parked now, unless they wait already. */
export const blockKeysIfFree = (keys: Iterable<string>): PipelineStatement =>
  write(
    'insert into headrace.headrace_blocked_key select key, 0 from unnest($1::text[]) as given (key) on conflict (key) do nothing',
    list([...new Set(keys)].map(keyText)),
  )

/**
 * A key whose last parked command is gone is free, unless a dead letter blocks it. Looks at `keys`, and at the keys
 * of the commands at the positions `leaving`, which the same commit takes out next. By `ctid`, since the planner
 * reads the whole table for a list of keys when its statistics know one key or none.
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

/** Reads each table once. A join might be planned as a loop over one table for each row of the other. */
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

// Dead letters and events.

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

/** For each of these keys, one of the dead letters that still block it when those at the positions `leaving` are gone. */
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

/** The first event in a span of numbers that is not of these topics, or is set aside. */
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

/** Those of the events that home has on the other side than they are given on, by the rows of `eventsAt`. */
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

/** Without their bodies, which may be large. Within a text of JSON every quote is escaped. */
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

// Cached answers that a batch made old, for the nodes that did not apply it.

/** So many batches back it is known what was made old. */
export const invalidationSlots = 1024

/** Too many keys for a row are all keys. */
const invalidatedKeysMax = 10_000

export const insertInvalidations = (batch: number, keys: readonly string[]): PipelineStatement =>
  write(
    'insert into headrace.headrace_stale (place, batch, keys) values ($1, $2, $3) on conflict (place) do update set batch = excluded.batch, keys = excluded.keys',
    batch % invalidationSlots,
    batch,
    JSON.stringify(keys.length > invalidatedKeysMax ? null : keys),
  )
