/** The lock tables in a SQLite file, as migration steps (see `connections/migration-steps.ts`). */
import type { Tables } from '../../../connections/migration-steps.ts'

export const lockTables: Tables = {
  name: 'the tables of locks',
  steps: [
    {
      version: 1,
      sql: `
create table if not exists headrace_lock (key text primary key, token integer not null, capacity integer not null, touched integer not null) strict, without rowid;
create table if not exists headrace_lock_holder (
  key text not null, id text not null, token integer not null, permits integer not null, from_us integer not null, ttl_us integer not null,
  primary key (key, id)
) strict, without rowid;
create table if not exists headrace_lock_waiter (
  seq integer primary key autoincrement, key text not null, id text not null, permits integer not null, ttl_us integer not null, from_us integer not null, wait_us integer not null,
  unique (key, id)
) strict;
create index if not exists headrace_lock_waiter_order on headrace_lock_waiter (key, seq);
`,
    },
  ],
}
