/**
 * Searches the commands of a home in PostgreSQL for operators, on the connections for reads.
 *
 * The outcome tables have no index on the time or the position. They are only appended to, so their newest rows are in
 * their last blocks, except for rows that fill the gaps that a vacuum has found. A search therefore reads one *span* of
 * blocks per call, from the end of the newest table to the start of the oldest one. The rows of a span are sorted by
 * time, because the server fills neighbouring blocks in any order.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import type { HistoryStore } from '../contract.ts'
import { entriesScannedMax, type EntrySearch, type OutcomeSearch, type OutcomeSummary, type SearchPage } from '../history-contract.ts'
import { bodyStartLength, chooseEntries, invalidPlaceError, parsePlace, summarizeOutcome } from '../history-search.ts'
import { outcomeIn, tableName } from './outcome-statements.ts'
import type { RunQuery } from './outcomes.ts'
import * as sql from './statements.ts'
import { type TableRotation, tablesInUse } from './table-rotation.ts'

/** The first version of PostgreSQL that can scan a range of row addresses. An older server gets a list of all possible addresses. */
const rangeScanVersion = 140_000
/** The number of blocks in a span. 256 blocks hold about 10,000 small outcomes. */
const spanBlocks = { range: 256, list: 64 }
/** A block holds at most one row for each 28 bytes: a row header and its pointer. */
const rowsPerBlockSql = "current_setting('block_size')::integer / 28"
const blockEnd = 2 ** 32 - 1
const latest = Number.MAX_SAFE_INTEGER

/**
 * `since` identifies the table's cycle. In the span that ends before the block `end`, only rows before (`at`,
 * `position`) remain.
 */
type Place = [table: number, since: number, end: number, at: number, position: number]

export function historyReads(read: RunQuery, rotation: () => TableRotation): HistoryStore {
  const rowsOf = async (statement: PipelineStatement): Promise<readonly Row[]> => (await read([statement]))[0] ?? []
  const searchEntries = async <T>(table: string, column: string, search: EntrySearch, load: (positions: number[]) => Promise<T[]>) => {
    const rows = await rowsOf(entrySizes(table, column, search))
    const { positions, ...page } = chooseEntries(
      rows.map(({ position, bytes }) => ({ position: Number(position), bytes: bytes === null ? null : Number(bytes) })),
    )
    return { found: positions.length === 0 ? [] : (await load(positions)).reverse(), ...page }
  }
  return {
    outcomes: (search) => searchOutcomes(rowsOf, rotation(), search),
    waiting: (search) => searchEntries('command', 'entry', search, async (at) => sql.entriesIn(await rowsOf(sql.commandsAt(at)))),
    deadLetters: (search) =>
      searchEntries('dead_letter', 'letter', search, async (at) => sql.deadLettersIn(await rowsOf(sql.deadLettersAt(at)))),
    waitingWithIds: async (ids) => sql.entriesIn(await rowsOf(sql.selectByIds('headrace.headrace_command', 'entry', ids))),
  }
}

async function searchOutcomes(
  rowsOf: (statement: PipelineStatement) => Promise<readonly Row[]>,
  rotation: TableRotation,
  search: OutcomeSearch,
): Promise<SearchPage<OutcomeSummary, string>> {
  const tables = tablesInUse(rotation)
  const endOfTable = (index: number): Place | null => {
    const state = tables[index]
    return state === undefined ? null : [state.table, state.since, blockEnd, latest, latest]
  }
  const place = search.before === undefined ? endOfTable(tables.length - 1) : (parsePlace(search.before, 5) as Place)
  if (place !== null && place[2] > blockEnd) throw invalidPlaceError()
  // Tables expire oldest first. So if the table of the place has expired, nothing older is left either.
  const index = tables.findIndex(({ table, since }) => table === place?.[0] && since === place[1])
  if (place === null || index < 0) return { found: [], scanned: 0, older: null }

  const [table, since, placeEnd, at, position] = place
  const [{ blocks, version } = {}] = await rowsOf(tableBlocks(table))
  const access = Number(version) >= rangeScanVersion ? 'range' : 'list'
  const end = Math.min(placeEnd, Number(blocks))
  const span: Span = { table, access, start: Math.max(0, end - spanBlocks[access]), end, at, position }
  const rows = await rowsOf(matchingOutcomes(span, search))
  const found = rows.slice(0, search.limit).map((row) => summarizeOutcome(outcomeIn(row)))
  const last = rows.length > search.limit ? found.at(-1) : undefined
  const isFiltered = (search.command ?? search.tenant ?? search.id ?? search.status) !== undefined
  const scanned = isFiltered ? Number((await rowsOf(countDownTo(span, last)))[0]?.['count']) : found.length
  const nextSpan = span.start > 0 ? [table, since, span.start, latest, latest] : endOfTable(index - 1)
  return { found, scanned, older: (last === undefined ? nextSpan : [table, since, end, last.at, last.position])?.join('.') ?? null }
}

interface Span {
  readonly table: number
  readonly access: keyof typeof spanBlocks
  readonly start: number
  readonly end: number
  readonly at: number
  readonly position: number
}

/** The table is found through its row type, because the name of its schema may need quoting within a string. */
const tableBlocks = (table: number): PipelineStatement =>
  sql.uncachedQuery(`select pg_relation_size(typrelid) / current_setting('block_size')::integer as blocks,
  current_setting('server_version_num')::integer as version from pg_type where oid = pg_typeof(cast(null as ${tableName(table)}))`)

/** The bounds of a range are constants, so that the planner knows how few blocks it reads. */
function rowsOfSpan({ table, access, start, end, at, position }: Span): string {
  const addresses =
    access === 'range'
      ? `ctid >= '(${start},0)' and ctid < '(${end},0)'`
      : `ctid = any(array(select format('(%s,%s)', block, line)::tid
  from generate_series(${start}, ${end - 1}) as block, generate_series(1, ${rowsPerBlockSql}) as line))`
  return ` ${tableName(table)} where ${addresses} and (at, position) < (${at}, ${position})`
}

/** Selects one row more than the limit, which shows whether the span has further matches. */
const matchingOutcomes = (span: Span, { command, tenant, id, status, limit }: OutcomeSearch): PipelineStatement =>
  sql.uncachedQuery(
    `select id, status, position, at, case status when 'committed' then '' else left(body, ${bodyStartLength}) end as body from (
  select id, status, position, at, body from ${rowsOfSpan(span)}
  and ($1::text is null or split_part(id, '/', 1) = $1)
  and ($2::text is null or split_part(split_part(id, '/', 2), ' ', 1) = $2)
  and ($3::text is null or substr(id, length(split_part(id, '/', 1)) + length(split_part(id, '/', 2)) + 3) = $3)
  and ($4::text is null or status = $4)
  order by at desc, position desc limit $5) as page order by at desc, position desc`,
    command ?? null,
    tenant ?? null,
    id ?? null,
    status ?? null,
    limit + 1,
  )

const countDownTo = (span: Span, last: OutcomeSummary | undefined): PipelineStatement =>
  sql.uncachedQuery(
    `select count(*) as count from ${rowsOfSpan(span)} and (at, position) >= ($1::bigint, $2::bigint)`,
    last?.at ?? 0,
    last?.position ?? 0,
  )

/** The limit is hidden from the planner, so that it never sorts a whole table whose size it underestimates. */
const entrySizes = (table: string, column: string, { before, key }: EntrySearch): PipelineStatement =>
  sql.uncachedQuery(
    `select position, case when $2::text is null or key = $2 then octet_length(${column}) end as bytes
from headrace.headrace_${table} where position < $1 order by position desc limit (select ${entriesScannedMax})`,
    before,
    key === undefined ? null : sql.keyText(key),
  )
