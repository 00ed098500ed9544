/**
 * The SQL that stores the record of a schedule (`../schedules/schedule-record.ts`), with one row per field. The row
 * that has only the schedule's name, without a field suffix, serves as the lock for the whole record.
 */
import { plannerSettings } from './query-plans.ts'

/** `headrace_queue_append_scheduled` returns this value if the record has changed since the caller read it. */
export const recordChanged = -1

/**
 * Selects the record as one jsonb value. Each row is named after the schedule, optionally followed by a space and a
 * field. The range of names ends at `!`, because that character directly follows the space in ASCII.
 */
export const scheduleRecordSql = (s: string, name: string): string =>
  `(select coalesce(jsonb_object_agg(substr(name, length(${name}) + 1), at), '{}') from ${s}.headrace_queue_schedule
    where name >= ${name} and name < ${name} || '!')`

export const scheduleFunctions = (s: string): string => `
-- Updates the record of a schedule, and appends its message if there is one. If the partition is full, the record stays unchanged.
-- Returns the same states as headrace_queue_append, or 1 if there is no message.
create or replace function ${s}.headrace_queue_append_scheduled(p_topic integer, p_partition integer, p_message json, p_schedule text, p_read jsonb, p_changes jsonb)
returns integer language plpgsql ${plannerSettings} as $$
declare
  done integer := 1;
begin
  if p_read -> '' is null then
    insert into ${s}.headrace_queue_schedule (name, at) values (p_schedule, 0) on conflict do nothing;
    if not found then return ${recordChanged}; end if;
  else
    perform 1 from ${s}.headrace_queue_schedule where name = p_schedule for update;
    if ${scheduleRecordSql(s, 'p_schedule')} <> p_read then return ${recordChanged}; end if;
  end if;
  if p_message is not null then
    select a.state into done from ${s}.headrace_queue_append(p_topic, array[p_partition], json_build_array(p_message)) a;
  end if;
  if done < 2 then
    insert into ${s}.headrace_queue_schedule (name, at) select p_schedule || key, value::bigint from jsonb_each_text(p_changes)
    on conflict (name) do update set at = excluded.at;
  end if;
  return done;
end $$;
`
