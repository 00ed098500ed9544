/**
 * The statements of a home in PostgreSQL, as parts of a message. Keys stand in the tables as JSON, since PostgreSQL
 * keeps no zero character. `databases/postgres/own-schema.ts` puts the schema that the tables have in place of `headrace`.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { Part } from '../../connections/postgres/flight.ts'
import { arrayOf } from '../../databases/postgres/values.ts'
import type { DeadItem } from '../../queue/feed-contract.ts'
import type { BlockedKey, DeadLetter, Entry, KnownId, QueuedEvent, StoredEvent } from '../contract.ts'
import { type DeadEvent, deadItemOf, isDeadIn, keptEvent } from '../dead-events.ts'
import { textOf, type Turns } from './turns.ts'

type Value = string | number | boolean | null

const part = (rows: boolean, text: string, values: readonly Value[]): Part => ({
  text,
  values: values.map((value) => (value === null ? null : String(value))),
  keep: true,
  rows,
})
export const ask = (text: string, ...values: readonly Value[]): Part => part(true, text, values)
export const write = (text: string, ...values: readonly Value[]): Part => part(false, text, values)
export const list = (values: Iterable<SqlValue>): string => arrayOf(values, 'headrace')
export const listOf = <T>(items: readonly T[], value: (item: T) => SqlValue): string => list(items.map(value))

// The row that says who owns home.

export interface HomeRow {
  readonly owner: string
  readonly epoch: number
  /** Number of the last commit. */
  readonly batch: number
  readonly position: number
  readonly openMs: number
  readonly turns: Turns
  /** The command that is tried alone. */
  readonly tried: number | null
  readonly closed: boolean
}

/**
 * The fence, in the message that commits: home goes from the last batch that its
 * owner knows to the next one, or the division by zero refuses the commit.
 */
export function moveHome({ owner, epoch, batch }: HomeRow, { position, openMs, turns, tried, closed }: HomeRow): Part {
  return ask(
    `with held as (
  update headrace.headrace_home set batch = batch + 1, position = $4, open_ms = $5, turns = $6, tried = $7, closed = $8
  where owner = $1 and epoch = $2 and batch = $3 returning 1
) select 1 / count(*) from held`,
    owner,
    epoch,
    batch,
    position,
    openMs,
    textOf(turns),
    tried,
    closed,
  )
}

/** The server ends this transaction when it hears nothing for so long. */
export const endIfIdle = (ms: number): Part => write(`set local idle_in_transaction_session_timeout = ${ms}`)

/** As it is committed, and without waiting for whoever has it. */
export const seeHome = (): Part =>
  ask('select app, identity, node, owner, epoch, batch, position, open_ms, turns, tried, closed, queue from headrace.headrace_home')
export const selectHome = (): Part => ask(`${seeHome().text} for update`)

export const insertHome = (
  app: string,
  identity: string,
  secret: string,
  node: string,
  { owner, position, turns, closed }: HomeRow,
  queue: string | null,
): Part =>
  write(
    `insert into headrace.headrace_home (app, identity, secret, node, owner, newer_owner, epoch, batch, position, open_ms, turns, closed, queue)
values ($1, $2, $3, $4, $5, $5, 1, 0, $8, 0, $6, $9, $7)`,
    app,
    identity,
    secret,
    node,
    owner,
    textOf(turns),
    queue,
    position,
    closed,
  )

export const takeHome = (node: string, { owner, epoch }: HomeRow, queue: string | null): Part =>
  write(
    'update headrace.headrace_home set node = $1, owner = $2, newer_owner = $2, epoch = $3, closed = false, successor = null, queue = $4',
    node,
    owner,
    epoch,
    queue,
  )

export const nameSuccessor = (node: string | null): Part => write('update headrace.headrace_home set successor = $1', node)

/**
 * Waits for a commit that may be under way, and shuts it out if it comes later:
 * then home says how far it is. Each time to a higher epoch than was ever asked
 * for, so that one that comes late changes nothing.
 */
export const raiseEpoch = (owner: string, epoch: number): Part =>
  ask('update headrace.headrace_home set epoch = $2 where owner = $1 and epoch < $2 returning batch', owner, epoch)

// Commands that wait.

/**
 * What tables have for each of these ids, by their index. For `id = any(…)` over
 * many ids a server may start parallel workers, which takes ten times as long. Planned
 * each time: these tables grow from nothing to millions of rows under one connection,
 * and a plan for a small one reads it whole.
 */
export const foundIn = (table: string, columns: string, ids: readonly string[]): Part => ({
  ...ask(
    `select known.* from unnest($1::text[]) as wanted (id) cross join lateral (
select ${columns} from ${table} where id = wanted.id limit 1) as known`,
    list(ids),
  ),
  keep: false,
})

export const knownAmong = (ids: readonly string[]): Part => foundIn('headrace.headrace_command', 'id, position, digest', ids)

export function knownIn(rows: readonly Row[]): Map<string, KnownId & { readonly position: number }> {
  return new Map(
    rows.map(({ id, position, digest }) => [
      String(id),
      { id: String(id), known: 'waiting', digest: String(digest), position: Number(position) },
    ]),
  )
}

/** The first of them, up to a number and a size, and at least one. */
const upTo = (where: string): string => `select entry from (
  select entry, position, units, sum(units) over (order by position) as sum
  from (select entry, position, units from headrace.headrace_command where ${where} order by position limit $2) as first
) as summed where sum <= $3 or sum = units order by position`

export const waitingPast = (after: number, limit: number, bytesMax: number): Part =>
  ask(upTo('position > $1 and not parked'), after, limit, bytesMax)

export const parkedOf = (keys: readonly string[], limit: number, bytesMax: number): Part =>
  ask(upTo('key = any($1::text[]) and parked'), list(keys.map(keyText)), limit, bytesMax)

export const oldest = (): Part => ask('select entry from headrace.headrace_command order by position limit 1')

/** By the names of `Counts`. */
export const counts = (): Part =>
  ask(`select
  (select count(*) from headrace.headrace_command) as "waiting",
  (select coalesce(sum(units), 0)::bigint from headrace.headrace_command) as "waitingBytes",
  (select count(*) from headrace.headrace_command where parked) as "parked",
  (select count(*) from headrace.headrace_dead_letter) as "dead",
  count(*) filter (where not (${isDeadIn('event')})) as "events",
  count(*) filter (where ${isDeadIn('event')}) as "deadEvents",
  (select coalesce(max(n), 0) from headrace.headrace_event) as "lastEvent"
from headrace.headrace_event`)

export const commandsAt = (positions: readonly number[]): Part =>
  ask('select entry from headrace.headrace_command where position = any($1::bigint[]) order by position', list(positions))

export function entriesIn(rows: readonly Row[]): Entry[] {
  return rows.map(({ entry }) => JSON.parse(String(entry)) as Entry)
}

export const insertCommands = (entries: readonly Entry[], parked: boolean): Part =>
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

export const takeCommands = (positions: readonly number[]): Part =>
  ask('delete from headrace.headrace_command where position = any($1::bigint[]) returning parked, units', list(positions))

// Blocked keys.

const keyText = (key: string): string => JSON.stringify(key)

export const block = (blocked: readonly { readonly key: string; readonly retryAt: number | null }[]): Part =>
  write(
    `insert into headrace.headrace_blocked_key select * from unnest($1::text[], $2::bigint[])
on conflict (key) do update set retry_at = excluded.retry_at`,
    listOf(blocked, ({ key }) => keyText(key)),
    listOf(blocked, ({ retryAt }) => retryAt),
  )

/** Blocks keys for the commands that were parked now, unless they wait already. */
export const blockFor = (keys: Iterable<string>): Part =>
  write(
    'insert into headrace.headrace_blocked_key select key, 0 from unnest($1::text[]) as given (key) on conflict (key) do nothing',
    list([...new Set(keys)].map(keyText)),
  )

/** A key whose last parked command is gone is free, unless a dead letter blocks it. */
export const freeEmpty = (): Part =>
  write(`delete from headrace.headrace_blocked_key as blocked where retry_at is not null
  and not exists (select 1 from headrace.headrace_command where key = blocked.key and parked)`)

export const blockedKeys = (): Part =>
  ask(`select key, retry_at, (select count(*) from headrace.headrace_command where key = blocked.key and parked) as parked
from headrace.headrace_blocked_key as blocked order by key`)

export function blockedIn(rows: readonly Row[]): BlockedKey[] {
  return rows.map(({ key, retry_at: retryAt, parked }) => ({
    key: JSON.parse(String(key)) as string,
    retryAt: retryAt === null ? null : Number(retryAt),
    parked: Number(parked),
  }))
}

// Dead letters and events.

export const insertLetters = (letters: readonly DeadLetter[]): Part =>
  write(
    'insert into headrace.headrace_dead_letter select * from unnest($1::bigint[], $2::text[], $3::boolean[], $4::text[])',
    listOf(letters, ({ position }) => position),
    listOf(letters, ({ key }) => keyText(key)),
    listOf(letters, ({ blocks }) => blocks),
    listOf(letters, (letter) => JSON.stringify(letter)),
  )

export const letters = (after: number, limit: number, bytesMax = Number.MAX_SAFE_INTEGER): Part =>
  ask(
    `select letter from (
  select position, letter, sum(octet_length(letter)) over (order by position) - octet_length(letter) as before
  from (select position, letter from headrace.headrace_dead_letter where position > $1 order by position limit $2) page) summed
where before < $3 order by position`,
    after,
    limit,
    bytesMax,
  )

export const letterBytes = (positions: readonly number[]): Part => ({
  ...ask(
    'select position, octet_length(letter) as bytes from headrace.headrace_dead_letter where position = any($1::bigint[])',
    list(positions),
  ),
  keep: false,
})

export const letterAt = (position: number): Part => ask('select letter from headrace.headrace_dead_letter where position = $1', position)

export const lettersAt = (positions: readonly number[]): Part => ({
  ...ask('select letter from headrace.headrace_dead_letter where position = any($1::bigint[]) order by position', list(positions)),
  keep: false,
})

/** Dead letters have no index by key, and may be millions: they are read only if a dead letter blocks one of the keys. */
export const blockingLetters = (keys: readonly string[]): Part => ({
  ...ask(
    `select position, key from headrace.headrace_dead_letter where blocks and key = any($1::text[])
  and exists (select 1 from headrace.headrace_blocked_key where retry_at is null and key = any($1::text[]))`,
    list(keys.map(keyText)),
  ),
  keep: false,
})

export function blockingIn(rows: readonly Row[]): Pick<DeadLetter, 'position' | 'key'>[] {
  return rows.map(({ position, key }) => ({ position: Number(position), key: JSON.parse(String(key)) as string }))
}

export const deleteLetters = (positions: readonly number[]): Part => ({
  ...write('delete from headrace.headrace_dead_letter where position = any($1::bigint[])', list(positions)),
  keep: false,
})

export function lettersIn(rows: readonly Row[]): DeadLetter[] {
  return rows.map(({ letter }) => JSON.parse(String(letter)) as DeadLetter)
}

export const insertEvents = (first: number, events: readonly StoredEvent[]): Part =>
  write(
    'insert into headrace.headrace_event select $1 + place - 1, event from unnest($2::text[]) with ordinality as given (event, place)',
    first,
    listOf(events, (event) => JSON.stringify(event)),
  )

export const firstEvents = (limit: number, after: number): Part =>
  ask('select n, event from headrace.headrace_event where n > $2 order by n limit $1', limit, after)

export const forgetEvents = (numbers: readonly number[]): Part =>
  ask('delete from headrace.headrace_event where n = any($1::bigint[]) returning 1', list(numbers))

export function eventsIn(rows: readonly Row[]): QueuedEvent[] {
  return rows.map(({ n, event }) => ({ n: Number(n), ...(JSON.parse(String(event)) as StoredEvent) }))
}

export const eventsAt = (numbers: readonly number[]): Part =>
  ask(`select n, ${isDeadIn('event')} as dead from headrace.headrace_event where n = any($1::bigint[])`, list(numbers))

/** Those of the events that home has on the other side than they are given on, by the rows of `eventsAt`. */
export function markable(events: readonly QueuedEvent[], rows: readonly Row[]): QueuedEvent[] {
  const isDead = new Map(rows.map(({ n, dead }) => [Number(n), dead]))
  return events.filter(({ n, refusal }) => isDead.get(n) === (refusal === undefined))
}

export const reinsertEvents = (events: readonly QueuedEvent[]): Part =>
  write(
    'insert into headrace.headrace_event select * from unnest($1::bigint[], $2::text[])',
    listOf(events, ({ n }) => n),
    listOf(events, (event) => JSON.stringify(keptEvent(event))),
  )

/** Without their bodies, which may be large. Within a text of JSON every quote is escaped. */
export const deadEvents = (after: number, limit: number): Part =>
  ask(
    `select n, split_part(event, ',"headers":', 1) || '}' as head from headrace.headrace_event where n > $1 and ${isDeadIn('event')} order by n limit $2`,
    after,
    limit,
  )

export function deadEventsIn(rows: readonly Row[]): DeadItem[] {
  return rows.map(({ n, head }) => deadItemOf(Number(n), JSON.parse(String(head)) as DeadEvent))
}

// Cached answers that a batch made old, for the nodes that did not apply it.

/** So many batches back it is known what was made old. */
export const stalePlaces = 1024

/** Too many keys for a row are all keys. */
const staleKeysMax = 10_000

export const insertStale = (batch: number, keys: readonly string[]): Part =>
  write(
    'insert into headrace.headrace_stale (place, batch, keys) values ($1, $2, $3) on conflict (place) do update set batch = excluded.batch, keys = excluded.keys',
    batch % stalePlaces,
    batch,
    JSON.stringify(keys.length > staleKeysMax ? null : keys),
  )
