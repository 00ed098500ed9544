/**
 * The statements on the tables of outcomes and on their pages of ids. A row is found by its *locator*: the number of
 * its segment (table-rotation.ts), then the fingerprint of its id. Two ids may share one.
 */
import { crc32 } from 'node:zlib'
import { unescapedJson } from '../../connections/postgres/encoding.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { idPageTable, outcomeTables } from '../../databases/postgres/system-tables/home-tables.ts'
import type { StoredOutcome } from '../contract.ts'
import { fingerprintEnd } from '../fingerprint-index.ts'
import { query, selectByIds, list, listOf, uncachedQuery, write } from './statements.ts'

const tableName = (table: number): string => `headrace.${outcomeTables[table]}`
const columns = 'id, status, digest, body, position, at'

/** Below 2^53 for 8,192 segments; a table has some hundred. */
export const locatorOf = (segment: number, fingerprint: number): number => segment * fingerprintEnd + fingerprint

/** Where an id may be in a table. */
export interface Probe {
  readonly locator: number
  readonly id: string
}

/** Planned each time, as `uncachedQuery` is. */
const uncached = (part: PipelineStatement): PipelineStatement => ({ ...part, cacheable: false })

/**
 * Without statistics, as after a restore, the server expects thousands of rows for a locator: it
 * reads the table whole, or compiles the statement first. The order, the limit and the `case`,
 * which it takes to be true for every second row, leave it the index and a low cost.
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

/** For a table of version 1. */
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

/** Takes a fingerprint, as `Load.add` wants it. */
export type OnFingerprint = (high: number, low: number) => void

const viewOf = (bytes: Buffer): DataView => new DataView(bytes.buffer, bytes.byteOffset, bytes.length)

/** The next locators, from the index alone: 8 bytes each, in hex. With the owner of home, as the same server has it. */
export const locatorsAfter = (table: number, after: number, limit: number): PipelineStatement =>
  uncachedQuery(
    `select (select owner from headrace.headrace_home where one) as owner, max(locator) as last, encode(string_agg(int8send(locator), ''), 'hex') as locators
from (select locator from ${tableName(table)} where locator > $1 order by locator limit $2) as page`,
    after,
    limit,
  )

/** Those of one segment: the last answer reaches into the next. */
export function decodeLocators(hex: string, segment: number, onFingerprint: OnFingerprint): void {
  const view = viewOf(Buffer.from(hex, 'hex'))
  for (let at = 0; at < view.byteLength; at += 8)
    if (view.getInt32(at) >> 8 === segment) onFingerprint(view.getUint8(at + 3), view.getInt32(at + 4))
}

const pages = `headrace.${idPageTable}`
/** A page has its fingerprints one after the other, the highest byte first, in base64. */
const fingerprintBytes = 5

/** A page of ids (id-pages.ts), by the part with which it begins. It is true only in the `cycle` of its table. */
export interface PageKey {
  readonly table: number
  readonly segment: number
  readonly shard: number
  readonly cycle: string
}

const crcOf = ({ table, segment, shard, cycle }: PageKey, next: number, base64: string): number =>
  crc32(base64, crc32(`${cycle} ${table} ${segment} ${shard} ${next}`))

/** With the owner of home, as the same server has it. */
export const pageAt = ({ table, segment, shard }: PageKey): PipelineStatement =>
  uncachedQuery(
    `select owner, next, crc, fingerprints from headrace.headrace_home
left join ${pages} on outcome_table = $1 and segment = $2 and part = $3 where one`,
    table,
    segment,
    shard,
  )

/** Takes the answer of `pageAt`, and returns the part of the next page; null when the page is missing, damaged, or of another turn. */
export function decodePage(key: PageKey, { next, crc, fingerprints }: Row, onFingerprint: OnFingerprint): number | null {
  if (typeof fingerprints !== 'string' || Number(crc) !== crcOf(key, Number(next), fingerprints)) return null
  const view = viewOf(Buffer.from(fingerprints, 'base64'))
  for (let at = 0; at < view.byteLength; at += fingerprintBytes) onFingerprint(view.getUint8(at), view.getInt32(at + 1))
  return Number(next)
}

/** Pages only save time: nothing waits long for a session that holds them. */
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

/** At the begin of a batch: a table that somebody has locked is found before the handlers run, and is nobody's fault. */
export const lockTableForWrite = (table: number): PipelineStatement => write(`lock table ${tableName(table)} in row exclusive mode`)

/** Without a wait: the workers of `pg_dump --jobs` fail when they meet a lock that is asked for. */
export const lockTableNoWait = (table: number): PipelineStatement => write(`lock table ${tableName(table)} nowait`)

export const truncate = (table: number): PipelineStatement => write(`truncate ${tableName(table)}`)

/** Divides by zero unless home says that the table is spent. */
export const mustBeSpent = (table: number): PipelineStatement =>
  query(`select 1 / count(*) from headrace.headrace_home where turns::jsonb -> 'spent' @> to_jsonb($1::int)`, table)

/** Position and id, as JSON, of the next dead letters: without their inputs, which may be large. */
export const deadLetterIds = (after: number, limit: number): PipelineStatement =>
  uncachedQuery(
    `select position, substring(letter from E'"id":("(?:[^"\\\\\\\\]|\\\\\\\\.)*")') as id
from headrace.headrace_dead_letter where position > $1 order by position limit $2`,
    after,
    limit,
  )
