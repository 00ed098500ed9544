/**
 * Builds the SQL statements for the follow-ups of a home in PostgreSQL. As in `statements.ts`, a statement that
 * searches for rows is planned on each execution, because the table can grow faster than its statistics.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import {
  type DuePage,
  isImmediatePage,
  keyMemberOf,
  listedBytesMax,
  rangeBytesMax,
  type RangeFilter,
  rangeRowsMax,
  type StoredFollowUp,
} from '../follow-up-contract.ts'
import { list, listOf, query, uncachedQuery, write } from './statements.ts'

const majorVersion = "current_setting('server_version_num')::integer / 10000"

/**
 * Identifies this copy of home. A restored dump creates the table again, with another OID. Two new servers assign the
 * same OIDs, so the server's identifier is needed too. A standby has the identifier and the OIDs of its primary.
 */
const currentLocation = `concat_ws('/', (pg_control_system()).system_identifier, ${majorVersion}, tableoid, current_database())`

/** pg_upgrade preserves the OID, and changes the server's identifier. The location then counts as not recorded yet. */
const isUpgraded = `split_part(location, '/', 2)::integer < ${majorVersion} and split_part(location, '/', 3) = tableoid::text`

/** Selects the first rows of `rows`, up to the row with which their size reaches the parameter `bytesMax`. */
const limitedRows = (rows: string, order: string, bytesMax: string): string => `select number, due, body, before from (
  select number, due, body, sum(octet_length(body)) over (order by ${order}) - octet_length(body) as before
  from (select number, due, body from ${rows}) as page
) as summed where before < ${bytesMax} order by ${order}`

/** The limit is hidden from the planner, so that it never sorts all due rows of a lane whose size it underestimates. */
const dueRows = `headrace.headrace_follow_up
  where lane = $1 and (due, number + 0) > ($2::bigint, $3::bigint) and due <= $4::bigint order by due, number + 0 limit (select $5::bigint)`

const dueFollowUps = ({ lane, after, until, limit, bytesMax }: DuePage): PipelineStatement =>
  uncachedQuery(limitedRows(dueRows, 'due, number', '$6'), lane, after.due, after.number, until, limit, bytesMax)

export const countDueFollowUps = ({ lane, after, until, limit }: Omit<DuePage, 'bytesMax'>): PipelineStatement =>
  uncachedQuery(`select count(*) as count from (select from ${dueRows}) as page`, lane, after.due, after.number, until, limit)

const nextFollowUpDue = (lane: string, until: number): PipelineStatement =>
  uncachedQuery(
    'select due from headrace.headrace_follow_up where lane = $1 and due > $2::bigint order by due, number + 0 limit 1',
    lane,
    until,
  )

export const duePage = (page: DuePage): PipelineStatement[] =>
  isImmediatePage(page) ? [dueFollowUps(page)] : [dueFollowUps(page), nextFollowUpDue(page.lane, page.until)]

/** `after` is hidden from the planner, which would search the deleted rows for the lowest number. */
export function listFollowUps({ after, until, limit, name, command, key }: RangeFilter): PipelineStatement {
  // With a name, no other index may match the condition or the order. Outdated statistics would make the planner scan that index.
  const [number, hasName] = name === undefined ? ['number', '$2::text is null'] : ['number * 1', 'name = $2']
  // The planner takes any range for a small one, and may sort all of its rows. So a list without an end has no upper bound.
  const isInRange = until === undefined ? '$3::bigint is null' : `${number} <= (select $3::bigint)`
  const rows = `headrace.headrace_follow_up where ${number} > (select $1::bigint) and ${hasName} and ${isInRange}
  and ($4::text is null or command = $4) and ($5::text is null or strpos(body, $5) > 0) order by ${number} limit $6`
  const values = [after, name ?? null, until ?? null, command ?? null, keyMemberOf(key), limit, listedBytesMax]
  return uncachedQuery(limitedRows(rows, 'number', '$7'), ...values)
}

export function followUpRangeEnd(after: number, rowsMax = rangeRowsMax): PipelineStatement {
  const rows = 'headrace.headrace_follow_up where number > (select $1::bigint) order by number limit $2'
  return uncachedQuery(`select max(number) as number from (${limitedRows(rows, 'number', '$3')}) as range`, after, rowsMax, rangeBytesMax)
}

export function followUpsIn(rows: readonly Row[]): StoredFollowUp[] {
  return rows.map(({ number, due, body }) =>
    Object.assign(JSON.parse(String(body)) as StoredFollowUp, { number: Number(number), due: due === null ? null : Number(due) }),
  )
}

export const followUpGroups = (): PipelineStatement =>
  uncachedQuery('select lane, command, count(*) as count from headrace.headrace_follow_up group by lane, command')

export const acceptedFollowUps = (): PipelineStatement =>
  uncachedQuery('select number, name from headrace.headrace_follow_up where due is null')

export const followUpState = (): PipelineStatement =>
  query(`select schedules, case when ${isUpgraded} then null else location = ${currentLocation} end as is_original
from headrace.headrace_home where one`)

export const saveSchedules = (text: string): PipelineStatement => write('update headrace.headrace_home set schedules = $1 where one', text)

export const saveLocation = (): PipelineStatement => write(`update headrace.headrace_home set location = ${currentLocation} where one`)

/** Records a location that no database has, so that `perform` stays paused. */
export const markAsCopy = (): PipelineStatement => write("update headrace.headrace_home set location = '0/0/0/copy' where one")

export const insertFollowUps = (rows: readonly StoredFollowUp[]): PipelineStatement =>
  write(
    `insert into headrace.headrace_follow_up (number, lane, due, name, command, body)
select * from unnest($1::bigint[], $2::text[], $3::bigint[], $4::text[], $5::text[], $6::text[])`,
    listOf(rows, ({ number }) => number),
    listOf(rows, ({ lane }) => lane),
    listOf(rows, ({ due }) => due),
    listOf(rows, ({ name }) => name ?? null),
    listOf(rows, ({ command }) => command),
    listOf(rows, ({ number: _number, due: _due, ...body }) => JSON.stringify(body)),
  )

export const deleteFollowUps = (numbers: readonly number[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_follow_up where number = any($1::bigint[])', list(numbers))

export const deleteNamedFollowUps = (names: readonly string[]): PipelineStatement =>
  uncachedQuery('delete from headrace.headrace_follow_up where name = any($1::text[])', list(names))

export const rescheduleFollowUps = (numbers: readonly number[]): PipelineStatement =>
  uncachedQuery('update headrace.headrace_follow_up set due = 0 where number = any($1::bigint[])', list(numbers))
