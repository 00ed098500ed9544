/** The database functions that store and read the status of messages (`../status/status.ts`). */
import { hasHeaderSql, jobHeader } from '../reused-message-ids.ts'
import { trackHeader } from '../partition.ts'
import { cancelledRetentionMs, cancelledSql, donePrefix } from '../status/status-contract.ts'
import { nowMsSql, plannerSettings, withId } from './query-plans.ts'

/** A transaction that stores n message statuses also deletes up to n expired statuses, plus this many more. */
const extraDroppedMax = 9

const job = `coalesce(substring(headers from '"${jobHeader}":"([^"]*)"'), '')`
const tracked = `filter (where ${hasHeaderSql('headers', trackHeader)})`

/**
 * Aggregates the ids and the job headers of the cancelled messages that are tracked. The two arrays are the last
 * arguments of `headrace_queue_keep_cancelled`.
 */
export const trackedIdsAndJobs = `array_agg(id) ${tracked}, array_agg(${job}) ${tracked}`

/**
 * Deletes expired statuses after `count` new ones have been stored. It must run last in its transaction, because a
 * transaction that has locked expired rows must not wait for another row.
 */
export const dropOldStatuses = (s: string, count: string): string => `delete from ${s}.headrace_queue_status where ctid = any (array(
    select ctid from ${s}.headrace_queue_status where until < ${nowMsSql} order by until limit ${count} + ${extraDroppedMax} for update skip locked))`

export function statusFunctions(s: string, channel: string): string {
  const statuses = `${s}.headrace_queue_status`
  const selectStatus = `select k.status from ${statuses} k where k.topic = p_topic and k.name = p_group and k.id = p_id`
  const upsertStatus = (rows: string): string => `insert into ${statuses} as k (topic, name, id, status, until) ${rows}
    on conflict (topic, name, id) do update set status = excluded.status, until = excluded.until`
  return `
create or replace function ${s}.headrace_queue_keep_status(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint)
returns void language plpgsql ${plannerSettings} as $$
begin
  perform set_config('synchronous_commit', 'off', true);
  ${upsertStatus(`values (p_topic, p_group, p_id, p_status, ${nowMsSql} + p_retention_ms)`)};
  perform pg_notify('${channel}', p_topic || ' ' || p_group || ' ' || p_id);
  ${dropOldStatuses(s, '1')};
end $$;

-- Stores a status that a consumer reports. For a purged job, only the final result is stored, and only if no newer job has a status.
-- If p_job is null, every status is stored.
create or replace function ${s}.headrace_queue_report(p_topic integer, p_group text, p_id text, p_status text, p_retention_ms bigint, p_job text)
returns void language plpgsql ${plannerSettings} as $$
begin
  perform 1 from ${s}.headrace_queue_message m where ${withId('m', 'p_id', { group: 'p_group' })} and ${job} = p_job for key share;
  if found or p_job is null or p_status like '${donePrefix}%' and (${selectStatus} for update) = ${cancelledSql('p_job')} then
    perform ${s}.headrace_queue_keep_status(p_topic, p_group, p_id, p_status, p_retention_ms);
  end if;
end $$;

-- Stores the cancelled status for these ids, but does not overwrite the result of the same job. Returns the number of ids.
create or replace function ${s}.headrace_queue_keep_cancelled(p_topic integer, p_group text, p_ids text[], p_jobs text[])
returns integer language plpgsql ${plannerSettings} as $$
begin
  if p_ids is null then return 0; end if;
  ${upsertStatus(`select p_topic, p_group, i, ${cancelledSql('j')}, ${nowMsSql} + ${cancelledRetentionMs} from unnest(p_ids, p_jobs) u (i, j)`)}
    where not (k.status like '${donePrefix}%' and excluded.status = ${cancelledSql(`coalesce(substring(k.status from '"job":"([^"]*)"}$'), '')`)});
  perform pg_notify('${channel}', p_topic || ' ' || p_group || ' ' || case cardinality(p_ids) when 1 then p_ids[1] else '*' end);
  return cardinality(p_ids);
end $$;

-- Returns the status of an id and its newest queued message. Returns no row if the group does not exist.
create or replace function ${s}.headrace_queue_standing(p_topic integer, p_group text, p_id text)
returns table (status text, headers text, published_at bigint, redriven integer) language plpgsql stable ${plannerSettings} as $$
begin
  return query select (${selectStatus}), newest.* from ${s}.headrace_queue_group g left join (
    select m.headers, m.published_at, m.redriven from ${s}.headrace_queue_message m where ${withId('m', 'p_id', { group: 'p_group' })}
    order by m.published_at desc limit 1) newest on true
  where g.topic = p_topic and g.name = p_group;
end $$;`
}
