/** The functions that keep and read how messages stand (`../status.ts`). */
import { hasHeaderSql, jobHeader } from '../job.ts'
import { trackHeader } from '../partition.ts'
import { cancelledRetentionMs, cancelledText, doneStart } from '../status-contract.ts'
import { nowMs, onePlan, withId } from './plans.ts'

/** Old statuses that are dropped beyond the number of new ones. */
const droppedMore = 9

/** Over rows of messages that were given up: the last two arguments of `headrace_queue_keep_cancelled`. */
export const trackedAmong = `array_agg(id) filter (where ${hasHeaderSql('headers', trackHeader)} and not ${hasHeaderSql('headers', jobHeader)}),
    array_agg(id) filter (where ${hasHeaderSql('headers', jobHeader)})`

export function statusFunctions(s: string, channel: string): string {
  const statuses = `${s}.headrace_queue_status`
  const kept = `select k.status from ${statuses} k where k.topic = p_topic and k.name = p_group and k.id = p_id`
  const keep = (rows: string): string => `insert into ${statuses} as k (topic, name, id, status, until) ${rows}
    on conflict (topic, name, id) do update set status = excluded.status, until = excluded.until`
  const cancelled = (ids: string): string =>
    `select p_topic, p_group, i, '${cancelledText}', ${nowMs} + ${cancelledRetentionMs} from unnest(${ids}) i`
  // Last in its function: who has locked old rows must not wait for another row.
  const dropOld = (count: string): string => `delete from ${statuses} where ctid = any (array(
    select ctid from ${statuses} where until < ${nowMs} order by until limit ${count} + ${droppedMore} for update skip locked))`
  return `
create or replace function ${s}.headrace_queue_keep_status(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint)
returns void language plpgsql ${onePlan} as $$
begin
  perform set_config('synchronous_commit', 'off', true);
  ${keep(`values (p_topic, p_group, p_id, p_status, ${nowMs} + p_retention_ms)`)};
  perform pg_notify('${channel}', p_topic || ' ' || p_group || ' ' || p_id);
  ${dropOld('1')};
end $$;

-- A result stays when only a repetition of its message is given up. That of an earlier job does not.
create or replace function ${s}.headrace_queue_keep_cancelled(p_topic integer, p_group text, p_ids text[], p_ids_of_jobs text[])
returns void language plpgsql ${onePlan} as $$
begin
  if p_ids is null and p_ids_of_jobs is null then return; end if;
  ${keep(cancelled('p_ids'))} where k.status not like '${doneStart}%';
  ${keep(cancelled('p_ids_of_jobs'))};
  perform pg_notify('${channel}', p_topic || ' ' || p_group || ' ' || case cardinality(p_ids || p_ids_of_jobs) when 1 then (p_ids || p_ids_of_jobs)[1] else '*' end);
  ${dropOld('cardinality(p_ids || p_ids_of_jobs)')};
end $$;

-- No row when there is no such group.
create or replace function ${s}.headrace_queue_standing(p_topic integer, p_group text, p_id text)
returns table (status text, headers text, published_at bigint, redriven integer) language plpgsql stable ${onePlan} as $$
begin
  return query select (${kept}), newest.* from ${s}.headrace_queue_group g left join (
    select m.headers, m.published_at, m.redriven from ${s}.headrace_queue_message m where ${withId('m', 'p_id', { group: 'p_group' })}
    order by m.published_at desc limit 1) newest on true
  where g.topic = p_topic and g.name = p_group;
end $$;`
}
