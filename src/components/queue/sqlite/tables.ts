/** Defines the tables of a SQLite queue file as migration steps (see `connections/migration-steps.ts`). */
import type { Tables } from '../../../connections/migration-steps.ts'
import { defaultGroup } from '../contract.ts'
import { keylessPartitions } from '../partition.ts'
import { repeatedIdReasonSql } from '../legacy-duplicate-ids.ts'

const tablesOfVersion1 = `
create table if not exists topic (
  n integer primary key,
  name text not null unique,
  partitions integer not null,
  messages_max integer not null
) strict;

create table if not exists topic_group (
  topic integer not null,
  name text not null,
  paused integer not null default 0,
  primary key (topic, name)
) strict, without rowid;

-- The positions and the lease of each partition of a group. 'gone' counts the messages that have left the partition.
-- 'taken' is the last position delivered under the lease. Messages without a key have negative partition numbers,
-- and the leases on those partitions are in the member table.
create table if not exists place (
  topic integer not null,
  name text not null,
  partition integer not null,
  next integer not null default 1,
  gone integer not null default 0,
  delayed integer not null default 0,
  taken integer not null default 0,
  epoch integer not null default 0,
  held integer not null default 0,
  from_us integer not null default 0,
  ttl_us integer not null default 0,
  primary key (topic, partition, name)
) strict, without rowid;

create table if not exists member (
  topic integer not null,
  name text not null,
  epoch integer not null,
  from_us integer not null,
  ttl_us integer not null,
  primary key (topic, name, epoch)
) strict, without rowid;

-- The queued messages of each group. A delayed message has a negative position until the time in 'due'.
-- 'holder' is the member that holds the message. 'origin' is its position before any redrive.
create table if not exists message (
  topic integer not null,
  name text not null,
  partition integer not null,
  position integer not null,
  id text not null,
  key text not null,
  headers text not null,
  body text not null,
  published_at integer not null,
  available_at integer,
  due integer,
  holder integer,
  attempts integer not null default 0,
  crashes integer not null default 0,
  interrupted integer not null default 0,
  redriven integer not null default 0,
  origin integer not null,
  primary key (topic, partition, name, position)
) strict, without rowid;
create unique index if not exists message_id on message (topic, id, partition, name);
create index if not exists message_due on message (topic, partition, name, due) where due is not null;

-- The time at which each schedule was last due, in milliseconds since 1970.
create table if not exists schedule (name text primary key not null, at integer not null) strict;

-- The statuses of tracked messages. Each status expires at the time in the until column, in milliseconds since 1970.
create table if not exists status (
  topic integer not null,
  name text not null,
  id text not null,
  status text not null,
  until integer not null,
  primary key (topic, name, id)
) strict, without rowid;
create index if not exists status_until on status (until);

create table if not exists dead (
  n integer primary key autoincrement,
  topic integer not null,
  name text not null,
  partition integer not null,
  position integer not null,
  id text not null,
  key text not null,
  headers text not null,
  body text not null,
  published_at integer not null,
  available_at integer,
  redriven integer not null,
  origin integer not null,
  code text not null,
  reason text not null,
  attempts integer not null,
  died_at integer not null,
  unique (topic, name, partition, position)
) strict;
create index if not exists dead_order on dead (topic, name, n);
`

const tablesOfVersion3 = `
-- A member with 'is_bounded' set holds no message above position 'reached'. Running processes that use version 1 update neither column.
alter table place add column reached integer not null default 0;
alter table member add column is_bounded integer not null default 0;
alter table topic add column reuses_ids integer not null default 0;
drop index message_due;
create index message_due on message (topic, partition, name, due, position desc) where due is not null;
create index dead_origin on dead (topic, name, partition, origin);
create index dead_id on dead (topic, id, partition, name);
`

const fields = 'id, key, headers, body, published_at, available_at'

/**
 * Upgrades a file from the first release's format. That format stores each message once for all groups, plus the
 * progress of each group: all positions up to 'acked' are done, except the positions listed in 'open'.
 *
 * - Each group gets a copy of its unfinished messages, at the same positions.
 * - All leases end, but their epochs are preserved.
 * - If two messages have the same id, the later message becomes a dead letter.
 * - A topic without groups was storing its messages for its first future group, so the topic gets the default group.
 */
const upgradeSql = `
insert into place (topic, name, partition, acked, epoch, held, from_us, ttl_us)
  select topic, '${defaultGroup}', partition, 0, 0, 0, 0, 0 from part where topic not in (select topic from consumers);
insert into consumers select n, '${defaultGroup}', 0 from topic where n not in (select topic from consumers);
drop index message_id;
alter table message rename to first_message;
alter table place rename to first_place;
alter table consumers rename to first_group;
alter table dead drop column malformed;
alter table topic add column is_first_format integer not null default 0;
update topic set is_first_format = 1;
${tablesOfVersion1}
insert into topic_group (topic, name, paused) select topic, name, paused from first_group;
create temporary view first_copy as
  select topic, partition, name, position, ${fields}, null as due, redriven, origin from first_message join first_place using (topic, partition)
  where (position > acked or position in (select value from json_each(open))) and coalesce(only_for, name) = name
  union all
  select topic, partition, name, -n, ${fields}, available_at, 0, -n from delayed join first_place using (topic, partition);
insert into message (topic, partition, name, position, ${fields}, due, redriven, origin)
  select * from first_copy where true order by position < 0, abs(position) on conflict do nothing;
-- A conflict here means that the message already has a dead letter.
insert into dead (topic, partition, name, position, ${fields}, redriven, origin, code, reason, attempts, died_at)
  select topic, partition, name, position, ${fields}, redriven, origin, ${repeatedIdReasonSql}, unixepoch() * 1000 from first_copy c
  where not exists (select 1 from message m where (m.topic, m.partition, m.name, m.position) = (c.topic, c.partition, c.name, c.position))
  order by position < 0, abs(position) on conflict do nothing;
drop view first_copy;
insert into place (topic, name, partition, next, gone, delayed, epoch)
  select l.topic, l.name, l.partition, next, next - 1 - count(m.position) + count(m.due), count(m.due), epoch
  from first_place l join part using (topic, partition) left join message m using (topic, partition, name) group by 1, 2, 3;
insert into place (topic, name, partition) select topic, name, value from topic_group, json_each('${JSON.stringify(keylessPartitions)}');
drop table first_message;
drop table first_place;
drop table first_group;
drop table part;
drop table delayed;
pragma user_version = 1;`

export const queueTables: Tables = {
  name: 'the tables of the queue',
  fromFirstRelease: { found: '(select user_version = 2 from pragma_user_version)', sql: upgradeSql },
  // Version 2 is skipped, because the first release used that number for its own format.
  steps: [
    { version: 1, sql: tablesOfVersion1 },
    { version: 3, sql: tablesOfVersion3 },
  ],
  record: {
    table: null,
    read: '(select user_version from pragma_user_version)',
    write: (version) => `pragma user_version = ${version};`,
  },
  newerCode: 'data-version',
}
