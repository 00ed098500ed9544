/** The statements that the engine sends; the functions that they call are in `sql.ts`. */
import { hiddenSql } from '../../connections/postgres/shared-tables.ts'
import { trackHeader } from '../partition.ts'
import { isRedrivable } from '../repeated-id.ts'
import { promotedMax, queueChannel, quoted, sharedQueue } from './sql.ts'
import { outside } from './tables.ts'
import { upkeepCalls } from './upkeep-sql.ts'

/** When the statement came, in milliseconds since 1970. Unlike the running clock it can bound the scan of an index. */
const nowMs = '(extract(epoch from statement_timestamp()) * 1000)::bigint'
/** Partitions of groups that one `promote` works on, so that it ends in time. */
const promotedPartsMax = 8

export type QueueCalls = ReturnType<typeof queueCalls>

export function queueCalls(schema: string) {
  const s = quoted(schema)
  const fields = 'id, key, headers, body, published_at, available_at, attempts, redriven'
  const message = `position, ${fields}`
  const call = (name: string, parameters: number): string =>
    `select * from ${s}.headrace_queue_${name}(${Array.from({ length: parameters }, (_, index) => `$${index + 1}`).join(', ')})`
  const due = (partitions: string): string =>
    `${s}.headrace_queue_message where topic = $1 and partition = any (${partitions}) and due <= ${nowMs}`
  /** An append places only so many that are due before its own messages: with more, it is not made, and gives no row. */
  const unlessBehind = (partitions: string): string =>
    `where (select 1 from ${due(partitions)} order by partition, name, due offset ${promotedMax} limit 1) is null`
  /** Messages of users' transactions in the partition of a row, which are in no counter until they are placed. */
  const unplaced = (row: string): string =>
    `${s}.headrace_queue_message m where m.topic = ${row}.topic and m.partition = ${row}.partition and m.name = ${row}.name and m.position < ${outside}`
  // As text: a client that knows the type of a parameter would make JSON of it again.
  const publish = `select * from ${s}.headrace_queue_publish($1, $2::text::json)`
  return {
    hidden: hiddenSql(sharedQueue, schema),
    tables: `select * from ${s}.headrace_queue_meta`,
    declare: call('declare', 4),
    open: `select n, partitions, messages_max from ${s}.headrace_queue_topic where name = $1`,
    topics: `select name from ${s}.headrace_queue_topic order by name`,
    groups: `select name from ${s}.headrace_queue_group where topic = $1 order by name`,
    append: `${call('append', 3)} ${unlessBehind('$2')}`,
    appendDue: `select ${s}.headrace_queue_append_due($1, $2, $3, $4, $5) as state ${unlessBehind('array[$2::integer]')}`,
    // In the order in which appends lock. `more`: another call has something to do.
    promote: `select ${s}.headrace_queue_promote($1, partition, name), more from (
      select q.partition, q.name, d.n > ${promotedMax} or count(*) over () > ${promotedPartsMax} as more from ${s}.headrace_queue_part q, lateral (
        select count(*) as n from (select from ${s}.headrace_queue_message m where m.topic = $1 and m.partition = q.partition and m.name = q.name
          and m.due <= ${nowMs} order by m.due limit ${promotedMax + 1}) first) d
      where q.topic = $1 and ($2::integer[] is null or q.partition = any ($2)) and d.n > 0 order by q.partition, q.name limit ${promotedPartsMax}) parts`,
    publish,
    // Of one message, with its partition and id: no row when that is full with those that are not placed.
    publishCounting: `${publish} where (
      select max(q.next - 1 - l.gone + q.delayed + (select count(*) from ${unplaced('q')}))
      from ${s}.headrace_queue_part q join ${s}.headrace_queue_place l using (topic, partition, name) where q.topic = $1 and q.partition = $3
      ) < (select messages_max from ${s}.headrace_queue_topic where n = $1)
      or exists (select from ${s}.headrace_queue_message where topic = $1 and id = $4 and partition = $3)`,
    lease: call('lease', 4),
    ...upkeepCalls(s),
    take: call('take', 8),
    acknowledge: call('acknowledge', 6),
    // A transaction that locks nothing and waits for the disk, and so for all that was committed before it. Not for a
    // standby: while that is away, the server would keep every connection that gave up waiting.
    written: "select pg_logical_emit_message(true, 'headrace', ''), set_config('synchronous_commit', 'local', true)",
    record: call('record', 7),
    putBack: call('put_back', 8),
    bury: call('bury', 8),
    extend: `select ${s}.headrace_queue_extend($1, $2, $3, $4, $5) as stays`,
    giveUp: `select ${s}.headrace_queue_leave($1, $2, $3, $4, $5, false)`,
    release: `select ${s}.headrace_queue_leave($1, $2, $3, $4, null, false)`,
    // Those that are not placed stand where they will.
    peek: `(select ${message}, crashes, interrupted from ${s}.headrace_queue_message
      where topic = $1 and partition = $2 and name = $3 and position > 0 order by position limit $4)
      union all (select q.next - 1 + row_number() over (order by m.due, m.position desc), ${fields}, crashes, interrupted
      from ${s}.headrace_queue_part q, ${unplaced('q')} and q.topic = $1 and q.partition = $2 and q.name = $3 and m.due <= ${nowMs} order by 1 limit $4)
      order by position limit $4`,
    delayed: `select partition, position, id, key, headers, body, published_at, due as available_at, attempts, redriven from ${s}.headrace_queue_message
      where topic = $1 and name = $2 and due is not null and (position >= ${outside} or due > ${nowMs}) order by due, position desc limit $3`,
    reschedule: `update ${s}.headrace_queue_message set due = $3 where topic = $1 and id = $2 and due is not null`,
    cancel: `select ${s}.headrace_queue_cancel($1, $2) as cancelled`,
    keepStatus: `select ${s}.headrace_queue_keep_status($1, $2, $3, $4, $5)`,
    status: `select status from ${s}.headrace_queue_status where topic = $1 and name = $2 and id = $3`,
    counts: `select l.partition, q.next - 1 - l.gone + u.ready as depth, q.delayed + u.later as delayed, l.gone, l.epoch,
      (select count(*) from ${s}.headrace_queue_dead d where d.topic = l.topic and d.name = l.name and d.partition = l.partition) as dead,
      coalesce((select published_at from ${s}.headrace_queue_message m where m.topic = l.topic and m.partition = l.partition and m.name = l.name
        and m.position > 0 order by m.position limit 1), u.oldest) as oldest,
      case when l.partition >= 0 then (l.held and l.ends > clock_timestamp())::integer
        else (select count(*) from ${s}.headrace_queue_member m where m.topic = l.topic and m.name = l.name and m.ends > clock_timestamp()) end as leases
      from ${s}.headrace_queue_place l join ${s}.headrace_queue_part q using (topic, partition, name), lateral (
        select count(*) filter (where due <= ${nowMs}) as ready, count(*) filter (where due > ${nowMs}) as later,
          min(published_at) filter (where due <= ${nowMs}) as oldest from ${unplaced('l')}) u
      where l.topic = $1 and l.name = $2 order by l.partition < 0, abs(l.partition)`,
    dead: `select n, partition, ${message}, code, reason, died_at from ${s}.headrace_queue_dead
      where topic = $1 and name = $2 and n > $3 order by n limit $4`,
    // Locked first: what somebody else redrives or drops at this moment is not chosen, and not counted.
    redrive: `with chosen as materialized (
      select n, id, published_at, redriven, strpos(headers, '"${trackHeader}":') > 0 as tracked
      from ${s}.headrace_queue_dead d where topic = $1 and name = $2 and ($3::bigint[] is null or n = any ($3))
      and ${isRedrivable(`${s}.headrace_queue_`)}
      order by partition, origin limit $4::integer for update)
      select ${s}.headrace_queue_redrive($1, $2, (select coalesce(array_agg(n), '{}') from chosen), $4) as moved,
      (select coalesce(json_agg(json_build_object('id', id, 'publishedAt', published_at, 'redriven', redriven)), '[]')::text
        from chosen where tracked) as tracked`,
    drop: `delete from ${s}.headrace_queue_dead where topic = $1 and name = $2 and n = any ($3)`,
    purge: `select ${s}.headrace_queue_purge($1, $2) as purged`,
    paused: `select paused from ${s}.headrace_queue_group where topic = $1 and name = $2`,
    setPaused: `with done as (update ${s}.headrace_queue_group set paused = $3 where topic = $1 and name = $2 returning topic)
      select pg_notify('${queueChannel}', topic || ' *') from done`,
  } as const
}
