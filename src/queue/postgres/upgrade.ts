/**
 * From the first format of the queue tables to version 1, and the locks of every upgrade.
 *
 * The first format has one message for all groups, and how far each group is: all up
 * to 'acked' is done, but for what is 'open'. Each group gets a copy of what it has not
 * done, at the same position. Leases end, and their epochs go on. Of two messages with
 * one id the later becomes a dead letter. A topic without groups has kept its messages for
 * its first group: it gets the default one.
 */
import { stepLocks } from '../../connections/postgres/migration-steps.ts'
import { defaultGroup } from '../contract.ts'
import { lowestPartition } from '../partition.ts'
import { repeatedIdReasonSql } from '../repeated-id.ts'
import { messageColumns, tablesOfVersion1 } from './tables.ts'

const replacedTables = ['part', 'place', 'message', 'delayed', 'trim']
const createdTables = ['part', 'place', 'message', 'member', 'schedule', 'status']

/** What `queueSetUpLocks` raises when its time is up; the message names what it has waited for. */
export const setUpBlockedSqlState = 'HR002'

const openTransaction = 'a session that has used them in an open transaction, as pg_dump does'

const tablesIn = (s: string, names: readonly string[]): string => names.map((name) => `${s}.headrace_queue_${name}`).join(', ')

/** What the first format has on record. No step has this version. */
export const firstFormatVersion = 2

/** A condition in SQL. */
export const isFirstFormat = (s: string): string =>
  `exists (select from pg_tables where '"' || schemaname || '"' = '${s}' and tablename = 'headrace_queue_trim')`

const lockFirstFormat = (s: string): string => `lock table ${tablesIn(s, ['meta', 'topic', 'group', ...replacedTables, 'dead'])};`

/** Takes the locks of a set-up in one statement, so that `statement_timeout` bounds the waits for all of them together. */
export const queueSetUpLocks = (s: string): string => `
do $locks$
declare
  awaited text := 'another process that sets them up or upgrades them';
begin
  perform pg_advisory_xact_lock(${stepLocks.queue});
  awaited := '${openTransaction}';
  if ${isFirstFormat(s)} then ${lockFirstFormat(s)} end if;
exception when query_canceled or lock_not_available then
  raise exception '%', awaited using errcode = '${setUpBlockedSqlState}';
end $locks$;`

const lockAttemptsMax = 5
/** A deadlock ends whoever has waited longest. After this pause that is a call of a node, and not the upgrade. */
const lockPauseSeconds = 0.2

/**
 * Locks the tables before an upgrade has done any work. Running nodes use them in every order.
 *
 * Writers are stopped first, in their own order of locks. Transactions of users, which nobody would
 * repeat, only read part and place, and can end. A take that has read messages by then is in a
 * deadlock with the next lock, loses it, and is repeated by its node.
 */
export const lockTablesInUse = (s: string): string => `
for headrace_try in 1..${lockAttemptsMax} loop
  begin
    lock table ${tablesIn(s, ['part', 'place'])} in exclusive mode;
    perform pg_sleep(${lockPauseSeconds});
    lock table ${tablesIn(s, ['message', 'place', 'dead', 'status', 'topic', 'meta'])};
    exit;
  exception when deadlock_detected then if headrace_try = ${lockAttemptsMax} then raise; end if;
  when lock_not_available then raise exception '${openTransaction}' using errcode = '${setUpBlockedSqlState}';
  -- Step 1 makes it.
  when undefined_table then exit;
  end;
end loop;`

/** In the schema `s`, as SQL quotes it. */
export function queueUpgrade(s: string): string {
  const tables = (names: readonly string[]): string => tablesIn(s, names)
  const granteesOf = (privilege: string, table: string): string =>
    `(select string_agg(case grantee when 0 then 'public' else grantee::regrole::text end, ', ')
    from pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) where oid = '${tables([table])}'::regclass and privilege_type = '${privilege}')`
  return `
do $upgrade$
declare
  accounts text;
  readers text;
  outdated text;
begin
  ${lockFirstFormat(s)}
  accounts := ${granteesOf('UPDATE', 'part')};
  readers := ${granteesOf('SELECT', 'message')};
  with added as (
    insert into ${s}.headrace_queue_group (topic, name)
    select n, '${defaultGroup}' from ${s}.headrace_queue_topic where n not in (select topic from ${s}.headrace_queue_group) returning topic, name
  )
  insert into ${s}.headrace_queue_place (topic, partition, name, acked) select topic, partition, name, 0 from added join ${s}.headrace_queue_part using (topic);
  create temporary table headrace_first_place on commit drop as
    select topic, partition, name, acked, open, epoch, next from ${s}.headrace_queue_place join ${s}.headrace_queue_part using (topic, partition);
  create temporary table headrace_first_message on commit drop as
    select topic, partition, name, position, ${messageColumns}, null::bigint as due, redriven, origin
    from ${s}.headrace_queue_message join headrace_first_place using (topic, partition)
    where (position > acked or position = any (open)) and coalesce(only_for, name) = name
    union all
    select topic, partition, name, -n, ${messageColumns}, available_at, 0, -n
    from ${s}.headrace_queue_delayed join headrace_first_place using (topic, partition);
  for outdated in select oid::regprocedure from pg_proc where pronamespace = '${s}'::regnamespace and starts_with(proname, 'headrace_queue1_') loop
    execute 'drop function ' || outdated;
  end loop;
  drop table ${tables(replacedTables)};
  alter table ${s}.headrace_queue_dead drop column malformed, drop constraint if exists headrace_queue_dead_topic_name_partition_position_key;
  -- Topics up to this number place their keys as they did.
  alter table ${s}.headrace_queue_meta add column first_format_topics integer, replica identity full;
  update ${s}.headrace_queue_meta set version = 1, first_format_topics = (select max(n) from ${s}.headrace_queue_topic);
${tablesOfVersion1(s)}
  insert into ${s}.headrace_queue_message (topic, partition, name, position, ${messageColumns}, due, redriven, origin)
    select * from headrace_first_message order by position < 0, abs(position) on conflict do nothing;
  insert into ${s}.headrace_queue_dead (topic, partition, name, position, ${messageColumns}, redriven, origin, code, reason, attempts, died_at)
    select topic, partition, name, position, ${messageColumns}, redriven, origin, ${repeatedIdReasonSql}, extract(epoch from now()) * 1000
    from headrace_first_message join (
      select topic, partition, name, position from headrace_first_message
      except select topic, partition, name, position from ${s}.headrace_queue_message
      except select topic, partition, name, position from ${s}.headrace_queue_dead
    ) later using (topic, partition, name, position) order by position < 0, abs(position);
  with counted as (
    select topic, partition, name, next, epoch, count(position) - count(due) as waiting, count(due) as delayed, least(min(position), 0) as first
    from headrace_first_place left join ${s}.headrace_queue_message using (topic, partition, name) group by 1, 2, 3, 4, 5
    union all
    select topic, partition, name, 1, 0, 0, 0, 0 from ${s}.headrace_queue_group, generate_series(${lowestPartition}, -1) partition
  ), parts as (
    insert into ${s}.headrace_queue_part (topic, partition, name, next, first, delayed) select topic, partition, name, next, first, delayed from counted
  )
  insert into ${s}.headrace_queue_place (topic, partition, name, gone, epoch) select topic, partition, name, next - 1 - waiting, epoch from counted;
  -- Accounts that could publish go on, and so do those that read, such as that of a backup.
  execute 'grant select on ${tables([...createdTables, 'outside'])} to ' || readers;
  execute 'grant select, insert, update, delete on ${tables(createdTables)} to ' || accounts;
  execute 'grant usage on sequence ${s}.headrace_queue_outside to ' || accounts;
end $upgrade$;`
}
