/**
 * The queue is implemented as tables (`tables.ts`) and functions in the database. Each call is one round trip and one
 * transaction.
 *
 * Each group has a separate copy of every message. Each partition of a group has two rows, so that producers and
 * consumers do not wait for each other. Appends lock the *part* row (`headrace_queue_part`), and consumers lock the
 * *place* row (`headrace_queue_place`).
 *
 * Message positions are allocated from the part row, under a lock that is held until the commit. Identity values would
 * commit out of order, and a consumer would skip a message that commits late.
 *
 * Locks are always acquired in this order: part, place, message. `query-plans.ts` has the rules for writing statements.
 *
 * NOTIFY takes a database-wide lock at commit, so an append notifies only if a consumer is waiting. When `take` finds
 * no messages, it sets the flag `waiting` in the part row while it holds that row's lock.
 *
 * A call with a lease that has ended raises SQLSTATE 'HR001'.
 */
import { postgresScript, stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { guardedScript, type SharedTables } from '../../../connections/postgres/queue-and-lock-schema.ts'
import type { Tables } from '../../../connections/migration-steps.ts'
import { sharedPartition } from '../contract.ts'
import { hasHeaderSql, jobHeader } from '../reused-message-ids.ts'
import { lowestPartition as lowest } from '../partition.ts'
import { operatorFunctions } from './operator-sql.ts'
import { countRemovedSql, headOf, inPartition, nowMsSql, plannerSettings, unsequenced, withId } from './query-plans.ts'
import { readOnlyFunctions } from './read-only-sql.ts'
import { scheduleFunctions } from './schedule-sql.ts'
import { statusFunctions } from './status-sql.ts'
import { messageColumns as names, externalPositionBase, tablesOfVersion1, tablesOfVersion3 } from './tables.ts'
import { isFirstFormat, lockTablesInUse, queueUpgrade } from './upgrade.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

export const queueChannel = 'headrace_queue'

export const leaseLostSqlState = 'HR001'

/** How many due messages per partition and group one call of `promote`, or one append, adds to the delivery order. */
export const promotedMax = 1_000

/** Describes the queue tables as migration steps (`connections/migration-steps.ts`). */
export function queueTables(schema: string): Tables {
  const s = quoteIdentifier(schema)
  const meta = `${s}.headrace_queue_meta`
  return {
    name: sharedQueueTables.name,
    fromFirstRelease: { found: isFirstFormat(s), sql: queueUpgrade(s) },
    // Version 2 is skipped, because the first release already uses that number for its table format.
    steps: [
      { version: 1, sql: tablesOfVersion1(s) },
      { version: 3, sql: tablesOfVersion3(s) },
    ],
    beforeUpgrade: lockTablesInUse(s),
    record: {
      table: meta,
      read: `(select max(version) from ${meta})`,
      // The table has no primary key. Without a replica identity, PostgreSQL refuses the update if a publication covers all tables.
      write: (version) =>
        `alter table ${meta} replica identity full;
insert into ${meta} (version) select 0 where not exists (select from ${meta}); update ${meta} set version = ${version};`,
    },
    functions: functions(s),
    remedy: `Run postgresQueueSql('${schema}') in a migration, as the owner of the tables: it upgrades them in place.`,
  }
}

/**
 * Returns an idempotent SQL script that creates the queue's tables and functions, and upgrades older tables.
 *
 * ```ts
 * await pool.query(postgresQueueSql()) // in a migration
 *
 * const queue = createQueue({ engine: postgresQueue({ url: process.env.QUEUE_URL, setUp: false }) })
 * ```
 *
 * The schema name may contain only letters, digits, underscores, hyphens and spaces.
 */
export function postgresQueueSql(schema = 'public'): string {
  return guardedScript(sharedQueueTables, schema, postgresScript(queueTables(schema), stepLocks.queue))
}

export const sharedQueueTables: SharedTables = {
  name: 'the tables of the queue',
  table: 'headrace_queue_meta',
  column: 'version',
  option: 'schema',
  lock: stepLocks.queue,
  // The last two tables, `delayed` and `trim`, exist only in the format of the first release.
  relations: 'meta topic group part place member message outside schedule status dead delayed trim'
    .split(' ')
    .map((name) => `headrace_queue_${name}`),
  usageTables: ['headrace_queue_topic'],
  functions: 'headrace_queue%',
  sessions: 'headrace-queue:',
  scriptName: 'postgresQueueSql',
  setUpSql: postgresQueueSql,
}

function functions(s: string): string {
  const isJob = hasHeaderSql('h', jobHeader)
  // In a topic that reuses ids, a message is a duplicate only if its id is still queued in every group. Otherwise it is delivered
  // to each group that has finished the previous message with that id.
  const isQueued = `(select 1 from ${s}.headrace_queue_message m where ${withId('m', 'i', { partition: 'p' })} limit 1
      offset case when ${isJob} then (select count(*) - 1 from ${s}.headrace_queue_group where topic = p_topic) else 0 end) is not null`
  const gone = `(select l.gone from ${s}.headrace_queue_place l where ${inPartition('l', 'q.partition', 'q.name')})`
  const partsOf = (partition: string): string => `${s}.headrace_queue_part q where q.topic = p_topic and q.partition = ${partition}`
  const nextDue = `(select min(d.due) from unnest(p_partitions) p, lateral (
    select m.due from ${s}.headrace_queue_message m
    where ${unsequenced('m', 'p')} order by m.due limit 1) d)`
  return `
create or replace function ${s}.headrace_queue_declare(p_name text, p_partitions integer, p_max bigint, p_groups text[])
returns table (n integer, partitions integer) language plpgsql ${plannerSettings} as $$
#variable_conflict use_column
declare
  t ${s}.headrace_queue_topic;
begin
  perform pg_advisory_xact_lock(hashtextextended('headrace_queue ' || p_name, 0));
  select * into t from ${s}.headrace_queue_topic q where q.name = p_name;
  if not found then
    insert into ${s}.headrace_queue_topic (name, partitions, messages_max) values (p_name, p_partitions, p_max) returning * into t;
  elsif t.partitions = p_partitions and t.messages_max <> p_max then
    update ${s}.headrace_queue_topic q set messages_max = p_max where q.n = t.n;
  end if;
  if t.partitions = p_partitions then
    with added as (
      insert into ${s}.headrace_queue_group (topic, name) select t.n, g from unnest(p_groups) g on conflict do nothing returning name
    ), part as (
      insert into ${s}.headrace_queue_part (topic, partition, name) select t.n, i, name from added, generate_series(${lowest}, t.partitions - 1) i
    )
    insert into ${s}.headrace_queue_place (topic, partition, name) select t.n, i, name from added, generate_series(${lowest}, t.partitions - 1) i;
  end if;
  return query select t.n, t.partitions;
end $$;

-- If p_reuses_ids is null, the topic keeps its current setting.
create or replace function ${s}.headrace_queue_declare_reusing(p_name text, p_partitions integer, p_max bigint, p_groups text[], p_reuses_ids boolean)
returns table (n integer, partitions integer, reuses_ids boolean) language plpgsql ${plannerSettings} as $$
begin
  select d.n, d.partitions into n, partitions from ${s}.headrace_queue_declare(p_name, p_partitions, p_max, p_groups) d;
  select q.reuses_ids into reuses_ids from ${s}.headrace_queue_topic q where q.name = p_name;
  if partitions = p_partitions and reuses_ids <> p_reuses_ids then
    update ${s}.headrace_queue_topic q set reuses_ids = p_reuses_ids where q.name = p_name returning q.reuses_ids into reuses_ids;
  end if;
  return next;
end $$;

create or replace function ${s}.headrace_queue_lock(p_topic integer, p_partitions integer[]) returns void language plpgsql ${plannerSettings} as $$
declare
  r record;
begin
  for r in select p, locked.waiting from (select unnest(p_partitions) as p order by 1) given,
    lateral (select q.waiting from ${partsOf('p')} order by q.name for update) locked
  loop
    if r.waiting then perform pg_notify('${queueChannel}', p_topic || ' ' || greatest(r.p, ${sharedPartition})); end if;
  end loop;
end $$;

-- Appends messages, and returns a state for each: 0 if it was stored, 1 if its id is already queued, 2 if the partition is full.
create or replace function ${s}.headrace_queue_append(p_topic integer, p_partitions integer[], p_messages json)
returns table (ord bigint, state integer) language plpgsql ${plannerSettings} as $$
#variable_conflict use_column
begin
  perform ${s}.headrace_queue_lock(p_topic, p_partitions);
  -- What is due was published before: it keeps its place.
  perform ${s}.headrace_queue_promote(p_topic, d.partition, d.name) from ${s}.headrace_queue_due(p_topic, p_partitions, 1) d;
  return query
  with given as (
    select * from rows from (json_to_recordset(p_messages) as (p integer, i text, k text, h text, b text, t bigint, a bigint))
      with ordinality as given (p, i, k, h, b, t, a, ord)
  ), part as materialized (
    select q.* from (select distinct unnest(p_partitions) as p) named, lateral (
      select q.partition, q.name, q.next, q.first, q.next - 1 - ${gone} + q.delayed as held from ${partsOf('p')} offset 0) q
  ), known as materialized (
    select given.*, (select messages_max from ${s}.headrace_queue_topic where n = p_topic) - fullest.held as room,
      coalesce(a > ${nowMsSql}, false) as late, ${isQueued} as waits
    from given join (select partition, max(held) as held from part group by partition) fullest on fullest.partition = p
  ), first as (
    select *, not waits and row_number() over (partition by p, i order by known.ord) = 1 as fresh from known
  ), fitting as (
    select *, fresh and count(*) filter (where fresh) over (partition by p order by first.ord) <= room as keeps from first
  ), placed as (
    -- Windows, and no join of the messages with themselves: the planner, which cannot know how many there are, would loop over them.
    select fitting.ord, keeps, waits, bool_or(keeps) over (partition by p, i) as kept from fitting
  ), copies as (
    select fitting.*, q.name, q.first, q.next, row_number() over (partition by p, q.name, late order by fitting.ord) as nth
    from fitting join part q on q.partition = p
    where keeps and (not ${isJob} or (select 1 from ${s}.headrace_queue_message m where ${withId('m', 'i', { partition: 'p', group: 'q.name' })} limit 1) is null)
  ), put as (
    insert into ${s}.headrace_queue_message (topic, partition, name, position, ${names}, due, origin)
    select p_topic, p, name, at, i, k, h, b, t, a, case when late then a end, at
    from copies, lateral (select case when late then copies.first - nth else copies.next - 1 + nth end as at) o
  ), moved as (
    update ${s}.headrace_queue_part q set next = q.next + c.now, delayed = q.delayed + c.later, first = q.first - c.later, waiting = false
    from (select p, name, count(*) filter (where not late) as now, count(*) filter (where late) as later from copies group by p, name) c
    where ${inPartition('q', 'c.p', 'c.name')}
  )
  select placed.ord, case when keeps then 0 when waits or kept then 1 else 2 end from placed order by placed.ord;
end $$;
${scheduleFunctions(s)}
-- Unused. Drop it with the next migration step, because the functions of a released step never change.
-- Appends the message of a schedule for the time p_at, unless the schedule has already run for that time or a later time.
-- If the partition is full, the time is not recorded. Returns the same states as headrace_queue_append, or 1 if the schedule has already run.
create or replace function ${s}.headrace_queue_append_due(p_topic integer, p_partition integer, p_message json, p_schedule text, p_at bigint)
returns integer language plpgsql ${plannerSettings} as $$
declare
  done integer;
begin
  insert into ${s}.headrace_queue_schedule (name, at) values (p_schedule, p_at) on conflict do nothing;
  if found then return 1; end if;
  perform 1 from ${s}.headrace_queue_schedule where name = p_schedule and at < p_at for update;
  if not found then return 1; end if;
  select a.state into done from ${s}.headrace_queue_append(p_topic, array[p_partition], json_build_array(p_message)) a;
  if done < 2 then update ${s}.headrace_queue_schedule set at = p_at where name = p_schedule; end if;
  return done;
end $$;

-- Appends messages inside a transaction of the user. It takes no lock that would block other sessions until the commit.
-- The messages are stored as delayed messages that are due immediately. The next call that finds them assigns their positions.
create or replace function ${s}.headrace_queue_publish(p_topic integer, p_messages json) returns table (state integer) language plpgsql ${plannerSettings} as $$
#variable_conflict use_column
begin
  perform pg_notify('${queueChannel}', p_topic || ' ' || p) from (select distinct greatest(p, ${sharedPartition}) as p from json_to_recordset(p_messages) as (p integer)) d;
  return query
  with given as (
    select g.*, row_number() over () as ord,
      ${isQueued} as waits,
      (select max(q.next - 1 - ${gone}) from ${partsOf('p')}) >= (select messages_max from ${s}.headrace_queue_topic where n = p_topic) as is_full
    from json_to_recordset(p_messages) as g (p integer, i text, k text, h text, b text, t bigint, a bigint)
  ), put as (
    insert into ${s}.headrace_queue_message (topic, partition, name, position, ${names}, due, origin)
    select p_topic, p, q.name, ${externalPositionBase} - nextval('${s}.headrace_queue_outside'), i, k, h, b, t, a, greatest(a, ${nowMsSql}), 0
    from given join ${s}.headrace_queue_group q on q.topic = p_topic where not waits and not is_full order by ord
    on conflict do nothing
  )
  select case when waits then 1 when is_full then 2 else 0 end from given order by ord;
end $$;

-- Assigns positions in the delivery order to delayed messages that have become due.
create or replace function ${s}.headrace_queue_promote(p_topic integer, p_partition integer, p_group text) returns void language plpgsql ${plannerSettings} as $$
declare
  tids tid[];
  counted bigint;
  last bigint;
begin
  perform ${s}.headrace_queue_lock(p_topic, array[p_partition]);
  select array_agg(ctid order by due, position desc), count(*) filter (where position >= ${externalPositionBase}) into tids, counted from (
    select m.ctid, m.due, m.position from ${s}.headrace_queue_message m
    where ${unsequenced('m')} and m.due <= ${nowMsSql} order by m.due, m.position desc limit ${promotedMax} for update) due;
  if tids is null then return; end if;
  update ${s}.headrace_queue_part q set next = q.next + cardinality(tids), delayed = q.delayed - counted, waiting = false
    where ${inPartition('q')} returning q.next - 1 - cardinality(tids) into last;
  update ${s}.headrace_queue_message m set position = last + nth, due = null, origin = case when origin < 1 then last + nth else origin end
    from unnest(tids) with ordinality t (tid, nth) where m.ctid = t.tid;
end $$;

-- Acquires a lease and returns its epoch. Returns null if another consumer holds the lease, and no row if the group does not exist.
create or replace function ${s}.headrace_queue_lease(p_topic integer, p_partition integer, p_group text, p_ttl_ms integer)
returns table (epoch bigint) language plpgsql ${plannerSettings} as $$
#variable_conflict use_column
declare
  l ${s}.headrace_queue_place;
  stamp timestamptz;
  till timestamptz;
begin
  select * into l from ${s}.headrace_queue_place q where ${inPartition('q')} for update;
  if not found then return; end if;
  stamp := clock_timestamp();
  till := stamp + p_ttl_ms * interval '1 millisecond';
  if p_partition >= 0 and l.held and l.ends > stamp then return query select null::bigint; return; end if;
  -- It was not released: its holder died, or stands still.
  if p_partition >= 0 and l.held then
    update ${s}.headrace_queue_message m set interrupted = true where ${inPartition('m')} and position between l.head and l.taken;
  end if;
  l.epoch := greatest(l.epoch + 1, (extract(epoch from stamp) * 1000000)::bigint);
  update ${s}.headrace_queue_place q set epoch = l.epoch, held = p_partition >= 0, taken = case when p_partition < 0 then taken else 0 end, ends = till where ${inPartition('q')};
  if p_partition < 0 then insert into ${s}.headrace_queue_member (topic, name, epoch, ends) values (p_topic, p_group, l.epoch, till); end if;
  return query select l.epoch;
end $$;

-- Locks the headrace_queue_place row of a lease. Raises an error if the lease has ended.
create or replace function ${s}.headrace_queue_hold(p_topic integer, p_partition integer, p_group text, p_epoch bigint) returns void language plpgsql ${plannerSettings} as $$
begin
  perform 1 from ${s}.headrace_queue_place q where ${inPartition('q')} and (p_partition < 0 or q.epoch = p_epoch and q.held) for update;
  if found and p_partition < 0 then
    perform 1 from ${s}.headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then raise exception 'the lease is over' using errcode = '${leaseLostSqlState}'; end if;
end $$;

-- Returns the next messages from the first of these partitions that has any. If all are empty, returns the time until
-- the next delayed message is due, and sets the waiting flag so that the next append sends a notification.
create or replace function ${s}.headrace_queue_take(p_topic integer, p_partitions integer[], p_group text, p_epoch bigint, p_after bigint, p_max integer, p_bytes bigint, p_turn bigint)
returns table (due_ms bigint, partition integer, "position" bigint, id text, key text, headers text, body text, published_at bigint, available_at bigint,
  attempts integer, crashes integer, interrupted boolean, redriven integer) language plpgsql ${plannerSettings} as $$
#variable_conflict use_column
declare
  p_partition integer;
  there boolean := false;
  next_due bigint;
  after bigint;
  upto bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  next_due := ${nextDue};
  if next_due <= ${nowMsSql} then
    for p_partition in select p from unnest(p_partitions) p order by p loop perform ${s}.headrace_queue_promote(p_topic, p_partition, p_group); end loop;
  end if;
  for attempt in 1..2 loop
    foreach p_partition in array p_partitions loop
      select greatest(head - 1, case when p_partition < 0 then taken else p_after end) into after from ${s}.headrace_queue_place q where ${inPartition('q')};
      there := exists (select from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position > after and m.holder is null)
        and not (select paused from ${s}.headrace_queue_group g where g.topic = p_topic and g.name = p_group);
      exit when there;
    end loop;
    exit when there;
    if attempt = 1 then
      perform 1 from (select unnest(p_partitions) as p order by 1) given, lateral (select from ${s}.headrace_queue_part q where ${inPartition('q', 'p')} for update) locked;
    end if;
  end loop;
  perform ${s}.headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  if not there then
    foreach p_partition in array p_partitions loop
      update ${s}.headrace_queue_part q set waiting = true where ${inPartition('q')} and not q.waiting;
    end loop;
    -- Looked at again: under the lock, nothing that is put back meanwhile is missed.
    return query select ${nextDue} - ${nowMsSql}, null::integer, null::bigint, null, null, null, null, null::bigint, null::bigint, null::integer, null::integer, null::boolean, null::integer;
    return;
  end if;
  if p_partition < 0 then
    -- It comes late: its client has given it up, and would not hear what it gave.
    if (select m.turn > p_turn from ${s}.headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch) then return; end if;
    select greatest(head - 1, taken) into after from ${s}.headrace_queue_place q where ${inPartition('q')};
  end if;
  -- The last of them; then the same range again.
  select max(c.at) into upto from (
    select n.position as at, sum(octet_length(n.body)) over (order by n.position) as bytes, row_number() over (order by n.position) as nth from (
      select m.position, m.body from ${s}.headrace_queue_message m
      where ${inPartition('m')} and m.position > after and m.holder is null order by m.position limit p_max) n) c
  where c.bytes <= p_bytes or c.nth = 1;
  -- Others may have taken all of it meanwhile.
  if upto is null then return; end if;
  update ${s}.headrace_queue_place q set taken = upto where ${inPartition('q')};
  if p_partition < 0 then
    return query with claimed as (
      update ${s}.headrace_queue_message m set holder = p_epoch, turn = p_turn where ${inPartition('m')} and m.position > after and m.position <= upto and m.holder is null returning m.*)
    select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from claimed m order by m.position;
  else
    return query select null::bigint, m.partition, m.position, m.id, m.key, m.headers, m.body, m.published_at, m.available_at, m.attempts, m.crashes, m.interrupted, m.redriven
      from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position > after and m.position <= upto order by m.position;
  end if;
end $$;

-- Acknowledges and deletes the messages in these ranges of positions.
create or replace function ${s}.headrace_queue_acknowledge(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_from bigint[], p_to bigint[])
returns void language plpgsql ${plannerSettings} as $$
declare
  removed bigint;
  total bigint := 0;
  lowest bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform ${s}.headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  lowest := ${headOf(s)};
  for i in 1..cardinality(p_from) loop
    delete from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position between greatest(p_from[i], lowest) and p_to[i] and (p_partition >= 0 or m.holder = p_epoch);
    get diagnostics removed = row_count;
    total := total + removed;
  end loop;
  ${countRemovedSql(s, 'total')};
end $$;

create or replace function ${s}.headrace_queue_record(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_positions bigint[], p_attempts integer[], p_crashes integer[])
returns void language plpgsql ${plannerSettings} as $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform ${s}.headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  for i in 1..cardinality(p_positions) loop
    update ${s}.headrace_queue_message m set attempts = p_attempts[i], crashes = p_crashes[i], interrupted = false where ${inPartition('m')} and m.position = p_positions[i];
  end loop;
end $$;

-- Returns a message to the shared partition, to be delivered again after a delay.
create or replace function ${s}.headrace_queue_put_back(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_attempts integer, p_crashes integer, p_delay_ms bigint)
returns void language plpgsql ${plannerSettings} as $$
declare
  q ${s}.headrace_queue_part;
begin
  perform set_config('synchronous_commit', 'off', true);
  perform ${s}.headrace_queue_lock(p_topic, array[p_partition]);
  select * into q from ${s}.headrace_queue_part r where ${inPartition('r')};
  perform ${s}.headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  update ${s}.headrace_queue_message m set position = q.first - 1, due = ${nowMsSql} + p_delay_ms, holder = null, attempts = p_attempts, crashes = p_crashes, interrupted = false
    where ${inPartition('m')} and m.position = p_position;
  if not found then return; end if;
  update ${s}.headrace_queue_part r set first = first - 1, delayed = delayed + 1, waiting = false where ${inPartition('r')};
  ${countRemovedSql(s, '1')};
end $$;

create or replace function ${s}.headrace_queue_bury(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_position bigint, p_code text, p_reason text, p_attempts integer)
returns void language plpgsql ${plannerSettings} as $$
begin
  perform set_config('synchronous_commit', 'off', true);
  perform ${s}.headrace_queue_hold(p_topic, p_partition, p_group, p_epoch);
  with gone as (delete from ${s}.headrace_queue_message m where ${inPartition('m')} and m.position = p_position returning *)
  insert into ${s}.headrace_queue_dead (topic, name, partition, position, ${names}, redriven, origin, code, reason, attempts, died_at)
    select topic, name, partition, position, ${names}, redriven, origin, p_code, p_reason, p_attempts, ${nowMsSql} from gone;
  if found then ${countRemovedSql(s, '1')}; end if;
end $$;

-- Extends a lease, and returns false if the lease has ended.
-- On the shared partition, it also releases the messages of other consumers whose leases have expired.
create or replace function ${s}.headrace_queue_extend(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_ttl_ms integer)
returns boolean language plpgsql ${plannerSettings} as $$
declare
  till timestamptz := clock_timestamp() + p_ttl_ms * interval '1 millisecond';
  dead bigint;
begin
  perform set_config('synchronous_commit', 'off', true);
  if p_partition >= 0 then
    update ${s}.headrace_queue_place q set ends = till where ${inPartition('q')} and q.epoch = p_epoch and q.held;
    return found;
  end if;
  for dead in select epoch from ${s}.headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch <> p_epoch and m.ends < clock_timestamp() loop
    perform ${s}.headrace_queue_leave(p_topic, p_partition, p_group, dead, null, true);
  end loop;
  update ${s}.headrace_queue_member m set ends = till where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  return found;
end $$;

-- Ends a lease and releases its messages. If p_turn is given, it releases only the messages of that
-- call to headrace_queue_take on the shared partition, whose response was lost.
create or replace function ${s}.headrace_queue_leave(p_topic integer, p_partition integer, p_group text, p_epoch bigint, p_turn bigint, p_died boolean)
returns void language plpgsql ${plannerSettings} as $$
declare
  freed boolean := false;
  l ${s}.headrace_queue_place;
begin
  if p_partition >= 0 then
    update ${s}.headrace_queue_place q set held = false where ${inPartition('q')} and q.epoch = p_epoch;
    return;
  end if;
  perform 1 from ${s}.headrace_queue_place q where q.topic = p_topic and q.name = p_group and q.partition < 0 order by q.partition for update;
  if p_turn is null then
    delete from ${s}.headrace_queue_member m where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch and (not p_died or m.ends < clock_timestamp());
  else
    update ${s}.headrace_queue_member m set turn = p_turn + 1 where m.topic = p_topic and m.name = p_group and m.epoch = p_epoch;
  end if;
  if not found then return; end if;
  for p_partition in ${lowest}..-1 loop
    select * into l from ${s}.headrace_queue_place q where ${inPartition('q')};
    with free as (
      update ${s}.headrace_queue_message m set holder = null, interrupted = interrupted or p_died
      where ${inPartition('m')} and m.position between l.head and greatest(l.taken, l.reached) and m.holder = p_epoch and (p_turn is null or m.turn = p_turn) returning position)
    update ${s}.headrace_queue_place q set reached = greatest(reached, taken), taken = least(taken, (select min(position) - 1 from free))
    where ${inPartition('q')} and exists (select from free);
    freed := freed or found;
  end loop;
  if freed then perform pg_notify('${queueChannel}', p_topic || ' ${sharedPartition}'); end if;
end $$;

${statusFunctions(s, queueChannel)}
${readOnlyFunctions(s)}
${operatorFunctions(s)}
`
}
