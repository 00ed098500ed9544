/**
 * Upgrades the queue tables from the format of the first release to version 1. Also defines the locks that every
 * upgrade acquires.
 *
 * The first format stores one copy of a message for all groups, and the progress of each group. A group has finished
 * all positions up to `acked`, except for the positions listed in `open`. The upgrade works as follows:
 *
 * - Each group gets a copy of its unfinished messages, at the same positions.
 * - All leases end, but their epochs are preserved.
 * - If two messages have the same id, the later message becomes a dead letter.
 * - A topic without groups gets the default group, because the first format retained such a topic's messages for its
 *   first group.
 */
import { stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { defaultGroup } from '../contract.ts'
import { lowestPartition } from '../partition.ts'
import { repeatedIdReasonSql } from '../legacy-duplicate-ids.ts'
import { messageColumns, tablesOfVersion1 } from './tables.ts'

const replacedTables = ['part', 'place', 'message', 'delayed', 'trim']
const createdTables = ['part', 'place', 'message', 'member', 'schedule', 'status']

/** The SQLSTATE that `queueSetUpLocks` raises if it times out. The error message says what it was waiting for. */
export const setUpBlockedSqlState = 'HR002'

const openTransaction = 'a session that has used them in an open transaction, as pg_dump does'

const tablesIn = (s: string, names: readonly string[]): string => names.map((name) => `${s}.headrace_queue_${name}`).join(', ')

/** The version number that is stored in tables of the first release. No migration step uses this number. */
export const firstFormatVersion = 2

export const isFirstFormat = (s: string): string =>
  `exists (select from pg_tables where '"' || schemaname || '"' = '${s}' and tablename = 'headrace_queue_trim')`

const lockFirstFormat = (s: string): string => `lock table ${tablesIn(s, ['meta', 'topic', 'group', ...replacedTables, 'dead'])};`

/**
 * Acquires the locks for creating or upgrading the tables in a single statement, so that `statement_timeout` limits the
 * total wait for all of them.
 */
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
/**
 * PostgreSQL resolves a deadlock by aborting the session that has waited longest. This pause between the two lock
 * statements ensures that it aborts a call from a running node, and not the upgrade.
 */
const lockPauseSeconds = 0.2

/**
 * Locks the queue tables before an upgrade does any work, because running nodes access the tables in many different
 * orders.
 *
 * Writers are blocked first, by locking the two tables of per-partition state (`part` and `place`) in the order that
 * writers use. Users' transactions only read these two tables, so they can still finish. This matters because Headrace
 * cannot retry a user's transaction. A `take` that has already read messages deadlocks with the upgrade's second lock
 * statement. PostgreSQL aborts the `take`, and its node retries it.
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
  -- Migration step 1 creates the missing table.
  when undefined_table then exit;
  end;
end loop;`

/** `s` is the quoted name of the schema. */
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
  -- Topics with a number up to first_format_topics keep the key-to-partition mapping of the first release.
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
  -- Preserve the privileges of accounts that could publish, and of accounts that could read, such as a backup account.
  execute 'grant select on ${tables([...createdTables, 'outside'])} to ' || readers;
  execute 'grant select, insert, update, delete on ${tables(createdTables)} to ' || accounts;
  execute 'grant usage on sequence ${s}.headrace_queue_outside to ' || accounts;
end $upgrade$;`
}
