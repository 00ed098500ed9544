/**
 * Builds the SQL statements for the outcome tables, and for the pages of saved fingerprints (saved-id-fingerprints.ts).
 *
 * Each outcome table is divided into numbered segments (table-rotation.ts). An outcome row is found by its *locator*, a
 * number that consists of the row's segment number followed by the fingerprint of its id. Two ids may have the same
 * locator.
 */
import { crc32 } from 'node:zlib'
import { unescapedJson } from '../../connections/postgres/server-encoding.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { idPageTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import type { StoredOutcome } from '../contract.ts'
import { fingerprintEnd } from '../fingerprint-index.ts'
import { query, selectByIds, list, listOf, uncachedQuery, write } from './statements.ts'

export const tableName = (table: number): string => `headrace.${outcomeTables[table]}`
const columns = 'id, status, digest, body, position, at'

/** The result is below 2^53 for up to 8,192 segments, and a table has only a few hundred. */
export const locatorOf = (segment: number, fingerprint: number): number => segment * fingerprintEnd + fingerprint

/** An id, and a locator under which its outcome may be stored. */
export interface Probe {
  readonly locator: number
  readonly id: string
}

/** Makes the server plan the statement on every execution, like `uncachedQuery`. */
const uncached = (part: PipelineStatement): PipelineStatement => ({ ...part, cacheable: false })

/**
 * Without statistics, for example after a restore, the planner expects thousands of rows per locator. It would then
 * scan the whole table, or JIT-compile the statement first. The ORDER BY, the LIMIT and the CASE make the planner use
 * the index and estimate a low cost. The planner assumes that the CASE is true for half of the rows.
 */
const selectByLocator = (
  table: number,
  selectList: string,
): string => `select known.* from unnest($1::bigint[], $2::text[]) as wanted (locator, id)
cross join lateral (select ${selectList} from ${tableName(table)}
  where locator between wanted.locator and wanted.locator and case when id = wanted.id then true end order by locator limit 1) as known`

const valuesOf = (probes: readonly Probe[]): string[] => [listOf(probes, ({ locator }) => locator), listOf(probes, ({ id }) => id)]

export const outcomesAt = (table: number, probes: readonly Probe[]): PipelineStatement =>
  uncachedQuery(selectByLocator(table, `locator, ${columns}`), ...valuesOf(probes))

export const deleteAt = (table: number, probes: readonly Probe[]): PipelineStatement =>
  uncached(write(`delete from ${tableName(table)} where ctid = any(array(${selectByLocator(table, 'ctid')}))`, ...valuesOf(probes)))

/** For a table of schema version 1, which has no locators. */
export const outcomesById = (table: number, ids: readonly string[]): PipelineStatement => selectByIds(tableName(table), columns, ids)

export const deleteById = (table: number, ids: readonly string[]): PipelineStatement =>
  uncached(write(`delete from ${tableName(table)} where id = any($1::text[])`, list(ids)))

export function outcomeIn({ locator: _, ...outcome }: Row): StoredOutcome {
  return { ...outcome, body: unescapedJson(String(outcome['body'])) } as unknown as StoredOutcome
}

export const insertOutcomes = (table: number, outcomes: readonly StoredOutcome[], locators: readonly number[]): PipelineStatement =>
  write(
    `insert into ${tableName(table)} (${columns}, locator)
select * from unnest($1::text[], $2::text[], $3::text[], $4::text[], $5::bigint[], $6::bigint[], $7::bigint[])`,
    listOf(outcomes, ({ id }) => id),
    listOf(outcomes, ({ status }) => status),
    listOf(outcomes, ({ digest }) => digest),
    listOf(outcomes, ({ body }) => body),
    listOf(outcomes, ({ position }) => position),
    listOf(outcomes, ({ at }) => at),
    list(locators),
  )

/** Receives a fingerprint as its 8 highest and its 32 lowest bits, as `BulkLoad.add` expects. */
export type OnFingerprint = (high: number, low: number) => void

const viewOf = (bytes: Buffer): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length)

/**
 * Reads the next locators from the table's index alone, as a hex string with 8 bytes each. Also returns the owner of
 * home, as recorded on the same server.
 */
export const locatorsAfter = (table: number, after: number, limit: number): PipelineStatement =>
  uncachedQuery(
    `select (select owner from headrace.headrace_home where one) as owner, max(locator) as last, encode(string_agg(int8send(locator), ''), 'hex') as locators
from (select locator from ${tableName(table)} where locator > $1 order by locator limit $2) as page`,
    after,
    limit,
  )

/** Decodes a result of `locatorsAfter`. Skips the locators of other segments, into which the last result may extend. */
export function decodeLocators(hex: string, segment: number, onFingerprint: OnFingerprint): void {
  const view = viewOf(Buffer.from(hex, 'hex'))
  for (let at = 0; at < view.byteLength; at += 8)
    if (view.getInt32(at) >> 8 === segment) onFingerprint(view.getUint8(at + 3), view.getInt32(at + 4))
}

const pages = `headrace.${idPageTable}`
/** A page contains its fingerprints consecutively in big-endian byte order, encoded as base64. */
const fingerprintBytes = 5

/** `shard` is the first shard of the index that the page covers. The page is valid only during this `cycle` of its table. */
export interface PageKey {
  readonly table: number
  readonly segment: number
  readonly shard: number
  readonly cycle: string
}

const crcOf = ({ table, segment, shard, cycle }: PageKey, next: number, base64: string): number =>
  crc32(base64, crc32(`${cycle} ${table} ${segment} ${shard} ${next}`))

/** Also returns the owner of home, as recorded on the same server. */
export const pageAt = ({ table, segment, shard }: PageKey): PipelineStatement =>
  uncachedQuery(
    `select owner, next, crc, fingerprints from headrace.headrace_home
left join ${pages} on outcome_table = $1 and segment = $2 and part = $3 where one`,
    table,
    segment,
    shard,
  )

/** Returns the shard at which the next page begins, or null if the page is missing, corrupt, or from another cycle. */
export function decodePage(key: PageKey, { next, crc, fingerprints }: Row, onFingerprint: OnFingerprint): number | null {
  if (typeof fingerprints !== 'string' || Number(crc) !== crcOf(key, Number(next), fingerprints)) return null
  const view = viewOf(Buffer.from(fingerprints, 'base64'))
  for (let at = 0; at < view.byteLength; at += fingerprintBytes) onFingerprint(view.getUint8(at), view.getInt32(at + 1))
  return Number(next)
}

/** The pages are only an optimization, so their statements wait only briefly for another session's lock. */
const shortLockTimeout = write('set local lock_timeout = 20')

export function replacePage(key: PageKey, next: number, fingerprints: readonly number[]): PipelineStatement[] {
  const bytes = Buffer.alloc(fingerprints.length * fingerprintBytes)
  for (const [at, fingerprint] of fingerprints.entries()) bytes.writeUIntBE(fingerprint, at * fingerprintBytes, fingerprintBytes)
  const [place, base64] = [[key.table, key.segment, key.shard], bytes.toString('base64')]
  const insert = `insert into ${pages} (outcome_table, segment, part, next, crc, fingerprints) values ($1, $2, $3, $4, $5, $6)`
  return [
    shortLockTimeout,
    uncachedQuery(`delete from ${pages} where outcome_table = $1 and segment = $2 and part = $3`, ...place),
    write(insert, ...place, next, crcOf(key, next, base64), base64),
  ]
}

export const deletePages = (table: number): PipelineStatement[] => [
  shortLockTimeout,
  write(`delete from ${pages} where outcome_table = $1`, table),
]

/** At the start of a batch, this detects a conflicting lock before the handlers run, so that no command is blamed for it. */
export const lockTableForWrite = (table: number): PipelineStatement => write(`lock table ${tableName(table)} in row exclusive mode`)

/** A queued lock request would make the workers of `pg_dump --jobs` fail. */
export const lockTableNoWait = (table: number): PipelineStatement => write(`lock table ${tableName(table)} nowait`)

export const truncate = (table: number): PipelineStatement => write(`truncate ${tableName(table)}`)

/** Fails with a division by zero unless home marks the table as spent. */
export const mustBeSpent = (table: number): PipelineStatement =>
  query(`select 1 / count(*) from headrace.headrace_home where turns::jsonb -> 'spent' @> to_jsonb($1::int)`, table)

/** Reads the position and the JSON-encoded id of the next dead letters. Omits their inputs, which may be large. */
export const deadLetterIds = (after: number, limit: number): PipelineStatement =>
  uncachedQuery(
    `select position, substring(letter from E'"id":("(?:[^"\\\\\\\\]|\\\\\\\\.)*")') as id
from headrace.headrace_dead_letter where position > $1 order by position limit $2`,
    after,
    limit,
  )
