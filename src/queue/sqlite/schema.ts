/** The tables of a queue file. `queueFormat` goes up with every change; it stands in `user_version`. */
export const queueFormat = 1
/** The first format has a higher number than this one, so the next is 3. */
export const firstQueueFormat = 2

export const queueSchema = `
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

-- A partition of a group: its positions, and who holds its lease. 'gone' counts the messages that have left it,
-- 'taken' is the last position that the lease has given out. Partitions of messages without a key are below zero; their leases are members.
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

-- What waits for a group. A delayed message has its time in 'due', and stands at a negative position until then.
-- 'holder' is the member that has it; 'origin' is its first position, before it was redriven.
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

-- When each schedule was last due, in milliseconds since 1970.
create table if not exists schedule (name text primary key not null, at integer not null) strict;

-- How messages stand that somebody follows, until a time in milliseconds since 1970.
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
