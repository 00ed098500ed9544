/**
 * The queue's read-only database functions. They take no locks, and each reads a single snapshot.
 *
 * A message whose delay has passed counts as waiting even if it has no position in the delivery order yet. The same
 * applies to a message that a user's transaction has committed.
 */
import { headOf, inPartition, deadLettersAfter, nowMsSql, plannerSettings, unsequenced, withId } from './query-plans.ts'
import { externalPositionBase } from './tables.ts'

const functionPreamble = `language plpgsql stable ${plannerSettings} as $$\n#variable_conflict use_column`
const fields = 'id, key, headers, body, published_at, attempts, redriven'
const message = `"position" bigint, available_at bigint,
  id text, key text, headers text, body text, published_at bigint, attempts integer, redriven integer`

export function readOnlyFunctions(s: string): string {
  const messages = `${s}.headrace_queue_message m`
  /**
   * Counts the messages that users' transactions have published to the partition `q`. Its stored counters do not
   * include these messages until they get a position.
   */
  const uncounted = `(select count(*) from ${messages} where ${inPartition('m', 'q.partition', 'q.name')} and m.position < ${externalPositionBase})`
  const place = `lateral (select * from ${s}.headrace_queue_place l where ${inPartition('l', 'q.partition', 'q.name')} limit 1) l`
  return `
-- Returns each partition and group that has due messages without a position, and their count, capped at p_max.
-- If p_partitions is null, all partitions are checked.
create or replace function ${s}.headrace_queue_due(p_topic integer, p_partitions integer[], p_max integer)
returns table (partition integer, name text, n bigint) ${functionPreamble}
declare
  stamp bigint := ${nowMsSql};
begin
  return query select q.partition, q.name, d.n
  from unnest(coalesce(p_partitions, array(select distinct partition from ${s}.headrace_queue_part where topic = p_topic))) p,
    lateral (select partition, name from ${s}.headrace_queue_part where topic = p_topic and partition = p order by name) q,
    lateral (select count(*) as n from (select from ${messages} where ${unsequenced('m', 'p', 'q.name')} and m.due <= stamp limit p_max) first) d
  where d.n > 0;
end $$;

create or replace function ${s}.headrace_queue_next_due(p_topic integer, p_partition integer, p_group text) returns bigint ${functionPreamble}
begin
  return (select m.due from ${messages} where ${unsequenced('m')} order by m.due limit 1);
end $$;

-- Returns false if the partition is full and the id is not already queued in it. Messages without a position count toward the limit.
create or replace function ${s}.headrace_queue_admits(p_topic integer, p_partition integer, p_id text) returns boolean ${functionPreamble}
begin
  return (select max(q.next - 1 - l.gone + q.delayed + ${uncounted}) from ${s}.headrace_queue_part q, ${place}
    where q.topic = p_topic and q.partition = p_partition) < (select messages_max from ${s}.headrace_queue_topic where n = p_topic)
    or (select 1 from ${messages} where ${withId('m', 'p_id', { partition: 'p_partition' })} limit 1) is not null;
end $$;

create or replace function ${s}.headrace_queue_counts(p_topic integer, p_group text)
returns table (partition integer, depth bigint, delayed bigint, gone bigint, epoch bigint, dead bigint, oldest bigint, leases bigint) ${functionPreamble}
declare
  stamp bigint := ${nowMsSql};
begin
  return query select q.partition, q.next - 1 - l.gone + ready.n, q.delayed + ${uncounted} - ready.n, l.gone, l.epoch,
    (select count(*) from ${s}.headrace_queue_dead d where ${inPartition('d', 'q.partition')}),
    coalesce(
      (select published_at from ${messages} where ${inPartition('m', 'q.partition')} and m.position >= l.head order by m.position limit 1),
      (select published_at from ${messages} where ${unsequenced('m', 'q.partition')} and m.due <= stamp order by m.due, m.position desc limit 1)),
    case when q.partition >= 0 then (l.held and l.ends > clock_timestamp())::integer
      else (select count(*) from ${s}.headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.ends > clock_timestamp()) end
  from ${s}.headrace_queue_part q, ${place},
    lateral (select count(*) as n from ${messages} where ${unsequenced('m', 'q.partition')} and m.due <= stamp) ready
  where q.topic = p_topic and q.name = p_group order by q.partition < 0, abs(q.partition);
end $$;

-- Returns the first messages of a partition. Due messages without a position come last, with the positions that they would get.
create or replace function ${s}.headrace_queue_peek(p_topic integer, p_partition integer, p_group text, p_limit bigint)
returns table (${message}, crashes integer, interrupted boolean) ${functionPreamble}
declare
  placed bigint;
begin
  return query select m.position, available_at, ${fields}, crashes, interrupted from ${messages}
    where ${inPartition('m')} and m.position >= ${headOf(s)} order by m.position limit p_limit;
  get diagnostics placed = row_count;
  return query select (select q.next - 1 from ${s}.headrace_queue_part q where ${inPartition('q')}) + row_number() over (order by m.due, m.position desc),
      available_at, ${fields}, crashes, interrupted
    from ${messages} where ${unsequenced('m')} and m.due <= ${nowMsSql} order by m.due, m.position desc limit p_limit - placed;
end $$;

create or replace function ${s}.headrace_queue_read_delayed(p_topic integer, p_group text, p_limit bigint)
returns table (partition integer, ${message}) ${functionPreamble}
declare
  stamp bigint := ${nowMsSql};
begin
  return query select q.partition, d.* from ${s}.headrace_queue_part q, lateral (
    select m.position, m.due, ${fields} from ${messages}
    where ${unsequenced('m', 'q.partition')} and m.due > stamp order by m.due, m.position desc limit p_limit) d
  where q.topic = p_topic and q.name = p_group order by d.due, d.position desc limit p_limit;
end $$;

create or replace function ${s}.headrace_queue_read_dead(p_topic integer, p_group text, p_after bigint, p_limit bigint)
returns table (n bigint, partition integer, ${message}, code text, reason text, died_at bigint) ${functionPreamble}
begin
  return query select d.n, d.partition, d.position, available_at, ${fields}, code, reason, died_at from ${s}.headrace_queue_dead d
    where ${deadLettersAfter('d', 'p_after')} order by d.n * 1 limit p_limit;
end $$;`
}
