/**
 * The tables that the inbox and the outbox need in the user's database, defined as migration steps (see
 * `connections/migration-steps.ts`).
 */
import type { TablesByEngine } from '../migration-steps.ts'

export const inboxTables = {
  postgres: {
    name: 'the tables of the inbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_inbox_owner (scope text collate "C" primary key, epoch bigint not null);
create table if not exists message_inbox (mark text collate "C" primary key, at bigint not null);
create index if not exists message_inbox_at on message_inbox (at);`,
      },
    ],
  },
  mysql: {
    name: 'the tables of the inbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_inbox_owner (scope varchar(160) character set ascii collate ascii_bin primary key, epoch bigint not null);
create table if not exists message_inbox (mark varchar(320) character set ascii collate ascii_bin primary key, at bigint not null, key message_inbox_at (at));`,
      },
    ],
  },
  sqlite: {
    name: 'the tables of the inbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_inbox_owner (scope text primary key not null, epoch integer not null) strict;
create table if not exists message_inbox (mark text primary key not null, at integer not null) strict, without rowid;
create index if not exists message_inbox_at on message_inbox (at);`,
      },
    ],
  },
} as const satisfies TablesByEngine

export const outboxTables = {
  postgres: {
    name: 'the tables of the outbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_outbox (n bigint generated always as identity primary key, topic text not null, id text not null, key_text text not null, headers text not null,
  body text not null, published_at bigint not null, available_at bigint, refused text);
create table if not exists message_outbox_owner (scope text collate "C" primary key, owner text not null, until_ms bigint not null);`,
      },
    ],
  },
  mysql: {
    name: 'the tables of the outbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_outbox (n bigint auto_increment primary key, topic varchar(64) not null, id varchar(128) not null, key_text varchar(512) not null, headers text not null,
  body longtext not null, published_at bigint not null, available_at bigint, refused text) character set utf8mb4 collate utf8mb4_bin;
create table if not exists message_outbox_owner (scope varchar(64) primary key, owner varchar(160) not null, until_ms bigint not null) character set ascii collate ascii_bin;`,
      },
    ],
  },
  sqlite: {
    name: 'the tables of the outbox',
    steps: [
      {
        version: 1,
        sql: `create table if not exists message_outbox (n integer primary key autoincrement, topic text not null, id text not null, key_text text not null, headers text not null,
  body text not null, published_at integer not null, available_at integer, refused text) strict;
create table if not exists message_outbox_owner (scope text primary key not null, owner text not null, until_ms integer not null) strict;`,
      },
    ],
  },
} as const satisfies TablesByEngine
