/** The statements that the engine sends; the functions that they call are in `sql.ts`. */
import { isRedrivable } from '../repeated-id.ts'
import { queueChannel, quoted } from './sql.ts'

export type QueueCalls = ReturnType<typeof queueCalls>

export function queueCalls(schema: string) {
  const s = quoted(schema)
  const message = 'position, id, key, headers, body, published_at, available_at, attempts, redriven'
  const call = (name: string, parameters: number): string =>
    `select * from ${s}.headrace_queue_${name}(${Array.from({ length: parameters }, (_, index) => `$${index + 1}`).join(', ')})`
  return {
    version: `select case when to_regclass('${s}.headrace_queue_meta') is null then null else 0 end as found`,
    tables: `select * from ${s}.headrace_queue_meta`,
    declare: call('declare', 4),
    open: `select n, partitions from ${s}.headrace_queue_topic where name = $1`,
    topics: `select name from ${s}.headrace_queue_topic order by name`,
    groups: `select name from ${s}.headrace_queue_group where topic = $1 order by name`,
    append: call('append', 3),
    appendDue: `select ${s}.headrace_queue_append_due($1, $2, $3, $4, $5) as state`,
    // As text: a client that knows the type of a parameter would make JSON of it again.
    publish: `select * from ${s}.headrace_queue_publish($1, $2::text::json)`,
    lease: call('lease', 4),
    consumers: `select count(*) as n from ${s}.headrace_queue_member where topic = $1 and name = $2 and ends > clock_timestamp()`,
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
    peek: `select ${message}, crashes, interrupted from ${s}.headrace_queue_message
      where topic = $1 and partition = $2 and name = $3 and position > 0 order by position limit $4`,
    delayed: `select partition, position, id, key, headers, body, published_at, due as available_at, attempts, redriven from ${s}.headrace_queue_message
      where topic = $1 and name = $2 and due is not null order by due, position desc limit $3`,
    reschedule: `update ${s}.headrace_queue_message set due = $3 where topic = $1 and id = $2 and due is not null`,
    cancel: `select ${s}.headrace_queue_cancel($1, $2) as cancelled`,
    keepStatus: `select ${s}.headrace_queue_keep_status($1, $2, $3, $4, $5)`,
    status: `select status from ${s}.headrace_queue_status where topic = $1 and name = $2 and id = $3`,
    counts: `select l.partition, q.next - 1 - l.gone as depth, q.delayed, l.gone, l.epoch,
      (select count(*) from ${s}.headrace_queue_dead d where d.topic = l.topic and d.name = l.name and d.partition = l.partition) as dead,
      (select published_at from ${s}.headrace_queue_message m where m.topic = l.topic and m.partition = l.partition and m.name = l.name
        and m.position > 0 order by m.position limit 1) as oldest,
      case when l.partition >= 0 then (l.held and l.ends > clock_timestamp())::integer
        else (select count(*) from ${s}.headrace_queue_member m where m.topic = l.topic and m.name = l.name and m.ends > clock_timestamp()) end as leases
      from ${s}.headrace_queue_place l join ${s}.headrace_queue_part q using (topic, partition, name)
      where l.topic = $1 and l.name = $2 order by l.partition < 0, abs(l.partition)`,
    dead: `select n, partition, ${message}, code, reason, died_at from ${s}.headrace_queue_dead
      where topic = $1 and name = $2 and n > $3 order by n limit $4`,
    // Locked first: what somebody else redrives or drops at this moment is not chosen, and not counted.
    redrive: `with chosen as materialized (
      select n from ${s}.headrace_queue_dead d where topic = $1 and name = $2 and ($3::bigint[] is null or n = any ($3))
      and ${isRedrivable(`${s}.headrace_queue_`)}
      order by partition, origin limit $4::integer for update)
      select ${s}.headrace_queue_redrive($1, $2, (select coalesce(array_agg(n), '{}') from chosen), $4) as moved`,
    drop: `delete from ${s}.headrace_queue_dead where topic = $1 and name = $2 and n = any ($3)`,
    purge: `select ${s}.headrace_queue_purge($1, $2) as purged`,
    paused: `select paused from ${s}.headrace_queue_group where topic = $1 and name = $2`,
    setPaused: `with done as (update ${s}.headrace_queue_group set paused = $3 where topic = $1 and name = $2 returning topic)
      select pg_notify('${queueChannel}', topic || ' *') from done`,
  } as const
}
