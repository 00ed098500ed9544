/** The tables of a PostgreSQL queue. `sql.ts` explains how they are used, and defines the functions that operate on them. */

const fields = `
  id text collate "C" not null,
  key text not null,
  headers text not null,
  body text not null,
  published_at bigint not null,
  available_at bigint`

export const messageColumns = 'id, key, headers, body, published_at, available_at'

/**
 * Messages that are published in a user's transaction get a temporary position below this value. The position is
 * allocated without a lock, and the partition's counters do not include these messages.
 */
export const externalPositionBase = -(2 ** 40)

/** The SQL for migration step 1 of `queueTables` in `sql.ts`. `s` is the quoted name of the schema. */
export const tablesOfVersion1 = (s: string): string => `
create table if not exists ${s}.headrace_queue_meta (version integer not null);
create table if not exists ${s}.headrace_queue_topic (
  n integer generated always as identity primary key,
  name text collate "C" not null unique,
  partitions integer not null,
  messages_max bigint not null
);
create table if not exists ${s}.headrace_queue_group (
  topic integer not null,
  name text collate "C" not null,
  paused boolean not null default false,
  primary key (topic, name)
);
-- The producer side of a partition. 'next' is the position of the next message. 'first' is the negative position of the
-- newest delayed message. If 'waiting' is true, the next append sends a notification.
create table if not exists ${s}.headrace_queue_part (
  topic integer not null,
  partition integer not null,
  name text collate "C" not null,
  next bigint not null default 1,
  first bigint not null default 0,
  delayed bigint not null default 0,
  waiting boolean not null default false,
  primary key (topic, partition, name)
) with (fillfactor = 50);
-- The consumer side of a partition, with the lease if the partition is ordered. 'gone' counts the messages that have left the partition.
-- All messages up to position 'taken' have been delivered.
create table if not exists ${s}.headrace_queue_place (
  topic integer not null,
  partition integer not null,
  name text collate "C" not null,
  gone bigint not null default 0,
  taken bigint not null default 0,
  epoch bigint not null default 0,
  held boolean not null default false,
  ends timestamptz not null default now(),
  primary key (topic, partition, name)
) with (fillfactor = 50);
-- The leases of consumers on the shared partition, which contains all messages without a key. These messages have negative partition numbers.
-- A call to headrace_queue_take with a number below 'turn' has been abandoned by its client.
create table if not exists ${s}.headrace_queue_member (
  topic integer not null,
  name text collate "C" not null,
  epoch bigint not null,
  turn bigint not null default 0,
  ends timestamptz not null,
  primary key (topic, name, epoch)
) with (fillfactor = 50);
-- The queued messages. A delayed message has a negative position until the time in 'due'.
-- 'holder' is the member that holds the message, and 'turn' is the number of the call that took it. 'origin' is its position before any redrive.
create table if not exists ${s}.headrace_queue_message (
  topic integer not null,
  partition integer not null,
  name text collate "C" not null,
  position bigint not null,${fields},
  due bigint,
  holder bigint,
  turn bigint,
  attempts integer not null default 0,
  crashes integer not null default 0,
  interrupted boolean not null default false,
  redriven integer not null default 0,
  origin bigint not null,
  primary key (topic, partition, name, position)
) with (autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
create sequence if not exists ${s}.headrace_queue_outside;
create unique index if not exists headrace_queue_message_id on ${s}.headrace_queue_message (topic, id, partition, name);
create index if not exists headrace_queue_message_due on ${s}.headrace_queue_message (topic, partition, name, due) where due is not null;
-- The time at which each schedule was last due, in milliseconds since 1970.
create table if not exists ${s}.headrace_queue_schedule (name text collate "C" primary key, at bigint not null);
-- The statuses of tracked messages. Each status expires at the time in the until column, in milliseconds since 1970.
create table if not exists ${s}.headrace_queue_status (
  topic integer not null,
  name text collate "C" not null,
  id text collate "C" not null,
  status text not null,
  until bigint not null,
  primary key (topic, name, id)
);
create index if not exists headrace_queue_status_until on ${s}.headrace_queue_status (until);
create table if not exists ${s}.headrace_queue_dead (
  n bigint generated always as identity primary key,
  topic integer not null,
  name text collate "C" not null,
  partition integer not null,
  position bigint not null,${fields},
  redriven integer not null,
  origin bigint not null,
  code text not null,
  reason text not null,
  attempts integer not null,
  died_at bigint not null
);
create index if not exists headrace_queue_dead_group on ${s}.headrace_queue_dead (topic, name, partition);`

/** The SQL for migration step 3. `query-plans.ts` explains why the indexes use expressions such as `topic + 0`. */
export const tablesOfVersion3 = (s: string): string => `
alter table ${s}.headrace_queue_topic add column if not exists reuses_ids boolean not null default false;
-- No message has a position between 0 and 'head'. No member holds a message whose position is above both 'taken' and 'reached'.
alter table ${s}.headrace_queue_place add column if not exists head bigint not null default 1, add column if not exists reached bigint not null default 0;
update ${s}.headrace_queue_place l set reached = q.next - 1 from ${s}.headrace_queue_part q
  where (q.topic, q.partition, q.name) = (l.topic, l.partition, l.name) and l.partition < 0;
drop index ${s}.headrace_queue_message_id, ${s}.headrace_queue_message_due, ${s}.headrace_queue_dead_group;
create unique index headrace_queue_message_id on ${s}.headrace_queue_message ((topic + 0), id, (partition + 0), (name || ''));
-- The included columns allow counting messages with an index-only scan.
create index headrace_queue_message_due on ${s}.headrace_queue_message ((topic * 1), (partition * 1), ('' || name), due, position desc)
  include (topic, partition, name) where due is not null;
create index headrace_queue_dead_group on ${s}.headrace_queue_dead (topic, name, partition, origin);
create index if not exists headrace_queue_dead_id on ${s}.headrace_queue_dead ((topic + 0), id, (partition + 0), (name || ''));
create index if not exists headrace_queue_dead_order on ${s}.headrace_queue_dead ((topic * 1), ('' || name), (n * 1));
-- Dead tuples accumulate where index scans begin. By default, vacuum skips index cleanup while they are few compared with a large backlog.
alter table ${s}.headrace_queue_message set (vacuum_index_cleanup = on);
alter table ${s}.headrace_queue_status set (vacuum_index_cleanup = on, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);
alter table ${s}.headrace_queue_dead set (vacuum_index_cleanup = on, autovacuum_vacuum_scale_factor = 0.02, autovacuum_vacuum_threshold = 1000);`
