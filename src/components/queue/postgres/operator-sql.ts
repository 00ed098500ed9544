/** The database functions for operator actions: cancel, reschedule, redrive, drop and purge. `sql.ts` describes the lock order. */
import { purgeStepMessagesMax } from '../purge.ts'
import { isRedrivableSql } from '../legacy-duplicate-ids.ts'
import { countRemovedSql, headOf, inPartition, deadLettersAmong, nowMsSql, plannerSettings, unsequenced, withId } from './query-plans.ts'
import { dropOldStatuses, trackedIdsAndJobs } from './status-sql.ts'
import { messageColumns as names, externalPositionBase } from './tables.ts'

export function operatorFunctions(s: string): string {
  const sameId = (table: string): string =>
    `${s}.headrace_queue_${table} o where ${withId('o', 'd.id', { partition: 'd.partition', group: 'p_group' })}`
  const selectRedrivable = (condition: string): string => `select d.n from ${s}.headrace_queue_dead d
      where ${condition} and ${isRedrivableSql(sameId)}`
  return `
-- Cancels the messages with these ids, unless a consumer holds them. Returns the number of cancelled ids.
create or replace function ${s}.headrace_queue_cancel(p_topic integer, p_ids text[]) returns bigint language plpgsql ${plannerSettings} as $$
declare
  p_partition integer;
  p_group text;
  p_id text;
  l ${s}.headrace_queue_place;
  at bigint;
  ids text[];
  jobs text[];
  statuses integer := 0;
  cancelled text[] := '{}';
begin
  for p_partition, p_group, p_id in select m.* from unnest(p_ids) i, lateral (
    select m.partition, m.name, m.id from ${s}.headrace_queue_message m where ${withId('m', 'i')} offset 0) m order by m.partition, m.name
  loop
    perform ${s}.headrace_queue_lock(p_topic, array[p_partition]);
    select * into l from ${s}.headrace_queue_place q where ${inPartition('q')} for update;
    with gone as (delete from ${s}.headrace_queue_message m where ${withId('m', 'p_id', { partition: 'p_partition', group: 'p_group' })}
      and m.holder is null and (p_partition < 0 or m.position < 0 or m.position > l.taken or not l.held) returning m.position, m.id, m.headers)
    select max(position), ${trackedIdsAndJobs} into at, ids, jobs from gone;
    continue when at is null;
    statuses := statuses + ${s}.headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
    cancelled := cancelled || p_id;
    if at > 0 then
      ${countRemovedSql(s, '1')};
    elsif at >= ${externalPositionBase} then
      update ${s}.headrace_queue_part q set delayed = delayed - 1 where ${inPartition('q')};
    end if;
  end loop;
  if statuses > 0 then ${dropOldStatuses(s, 'statuses')}; end if;
  return (select count(distinct c) from unnest(cancelled) c);
end $$;

create or replace function ${s}.headrace_queue_reschedule(p_topic integer, p_id text, p_due bigint) returns boolean language plpgsql ${plannerSettings} as $$
begin
  -- 'due is not null' would offer the index of delayed messages.
  update ${s}.headrace_queue_message m set due = p_due where ${withId('m', 'p_id')} and num_nonnulls(m.due) = 1;
  return found;
end $$;

-- Selects and locks the dead letters to redrive. A dead letter that another session redrives or drops concurrently is not selected.
create or replace function ${s}.headrace_queue_choose(p_topic integer, p_group text, p_letters bigint[], p_limit integer)
returns table (n bigint) language plpgsql ${plannerSettings} as $$
begin
  if p_letters is null then
    return query ${selectRedrivable('d.topic = p_topic and d.name = p_group')} order by d.partition, d.origin limit p_limit for update;
  else
    return query ${selectRedrivable(deadLettersAmong('d', 'p_letters'))} order by d.partition, d.origin limit p_limit for update;
  end if;
end $$;

create or replace function ${s}.headrace_queue_redrive(p_topic integer, p_group text, p_letters bigint[], p_limit integer)
returns bigint language plpgsql ${plannerSettings} as $$
declare
  chosen bigint[] := array(select n from ${s}.headrace_queue_choose(p_topic, p_group, p_letters, p_limit));
  p_partition integer;
  letters bigint[];
  moved bigint := 0;
begin
  for p_partition, letters in select partition, array_agg(n) from ${s}.headrace_queue_dead where n = any (chosen) group by 1 order by 1 loop
    perform ${s}.headrace_queue_lock(p_topic, array[p_partition]);
    -- A job of one of their ids may have come before the lock.
    letters := array(select n from ${s}.headrace_queue_choose(p_topic, p_group, letters, p_limit));
    moved := moved + cardinality(letters);
    with back as (
      delete from ${s}.headrace_queue_dead where n = any (letters) returning *
    ), put as (
      insert into ${s}.headrace_queue_message (topic, partition, name, position, ${names}, redriven, origin)
      select p_topic, p_partition, p_group, (select q.next - 1 from ${s}.headrace_queue_part q where ${inPartition('q')}) + row_number() over (order by origin),
        ${names}, redriven + 1, origin
      -- Its publisher may have sent it again: then it waits already.
      from (select distinct on (id) * from back d where (select 1 from ${sameId('message')} limit 1) is null order by id, origin) b returning 1
    )
    update ${s}.headrace_queue_part q set next = q.next + (select count(*) from put), waiting = false where ${inPartition('q')};
  end loop;
  return moved;
end $$;

create or replace function ${s}.headrace_queue_drop(p_topic integer, p_group text, p_letters bigint[], out dropped bigint) language plpgsql ${plannerSettings} as $$
begin
  delete from ${s}.headrace_queue_dead d where ${deadLettersAmong('d', 'p_letters')};
  get diagnostics dropped = row_count;
end $$;

-- Runs one step of a purge. Deletes the first messages up to position p_last.
-- Then deletes due messages that have no position yet, as if they had been given the next positions.
create or replace function ${s}.headrace_queue_purge_step(p_topic integer, p_partition integer, p_group text, p_last bigint)
returns bigint language plpgsql ${plannerSettings} as $$
declare
  ahead bigint;
  placed bigint;
  ready bigint;
  counted bigint;
  ids text[];
  jobs text[];
  statuses integer := 0;
begin
  select greatest(p_last - (q.next - 1), 0) into ahead from ${s}.headrace_queue_part q where ${inPartition('q')} for update;
  perform 1 from ${s}.headrace_queue_place q where ${inPartition('q')} for update;
  with gone as (delete from ${s}.headrace_queue_message where ctid = any (array(select ctid from ${s}.headrace_queue_message m
    where ${inPartition('m')} and m.position between ${headOf(s)} and p_last order by m.position limit ${purgeStepMessagesMax})) returning id, headers)
  select count(*), ${trackedIdsAndJobs} into placed, ids, jobs from gone;
  statuses := statuses + ${s}.headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
  with gone as (
    delete from ${s}.headrace_queue_message where ctid = any (array(select ctid from ${s}.headrace_queue_message m
      where ${unsequenced('m')} and m.due <= ${nowMsSql} order by m.due, m.position desc limit least(ahead, ${purgeStepMessagesMax} - placed))) returning position, id, headers)
  select count(*), count(*) filter (where position >= ${externalPositionBase}), ${trackedIdsAndJobs} into ready, counted, ids, jobs from gone;
  statuses := statuses + ${s}.headrace_queue_keep_cancelled(p_topic, p_group, ids, jobs);
  update ${s}.headrace_queue_part q set next = q.next + ready, delayed = q.delayed - counted where ${inPartition('q')};
  ${countRemovedSql(s, 'placed + ready')};
  if statuses > 0 then ${dropOldStatuses(s, 'statuses')}; end if;
  return placed + ready;
end $$;

-- Runs all steps of a purge in one transaction. Only running nodes that use version 1 of the tables call this function.
create or replace function ${s}.headrace_queue_purge(p_topic integer, p_group text) returns bigint language plpgsql ${plannerSettings} as $$
declare
  q record;
  removed bigint;
  purged bigint := 0;
begin
  for q in select partition, next from ${s}.headrace_queue_part where topic = p_topic and name = p_group order by partition for update loop
    loop
      removed := ${s}.headrace_queue_purge_step(p_topic, q.partition, p_group, q.next - 1);
      exit when removed = 0;
      purged := purged + removed;
    end loop;
  end loop;
  return purged;
end $$;`
}
