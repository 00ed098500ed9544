/**
 * The tables that saga logs and barriers need in the user's database, defined as migration steps (see
 * `connections/migration-steps.ts`). Their names do not start with `headrace_`, because the app's own transactions
 * write to them.
 */
import type { TablesByEngine } from '../migration-steps.ts'

export const sagaTables = {
  postgres: {
    name: 'the tables of the saga log',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_run (
  id varchar(128) collate "C" primary key, name varchar(81) collate "C" not null, gid varchar(60) collate "C" not null,
  input text not null, status varchar(9) collate "C" not null, owner varchar(100) collate "C" not null,
  epoch bigint not null, records bigint not null, error text, started_at bigint not null, changed_at bigint not null
) with (fillfactor = 50);
create index if not exists saga_run_open on saga_run (status, owner, changed_at);
create table if not exists saga_record (id varchar(128) collate "C" not null, seq bigint not null, body text not null, primary key (id, seq));
create table if not exists saga_owner (owner varchar(100) collate "C" primary key, beats bigint not null);
`,
      },
    ],
  },
  mysql: {
    name: 'the tables of the saga log',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_run (
  id varchar(128) character set ascii collate ascii_bin primary key, name varchar(81) character set ascii collate ascii_bin not null,
  gid varchar(60) character set ascii collate ascii_bin not null,
  input longtext character set utf8mb4 not null, status varchar(9) character set ascii collate ascii_bin not null,
  owner varchar(100) character set ascii collate ascii_bin not null, epoch bigint not null, records bigint not null,
  error longtext character set utf8mb4, started_at bigint not null, changed_at bigint not null,
  key saga_run_open (status, owner, changed_at)
) engine=InnoDB;
create table if not exists saga_record (
  id varchar(128) character set ascii collate ascii_bin not null, seq bigint not null, body longtext character set utf8mb4 not null, primary key (id, seq)
) engine=InnoDB;
create table if not exists saga_owner (owner varchar(100) character set ascii collate ascii_bin primary key, beats bigint not null) engine=InnoDB;
`,
      },
    ],
  },
  sqlite: {
    name: 'the tables of the saga log',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_run (
  id text primary key not null, name text not null, gid text not null, input text not null, status text not null, owner text not null,
  epoch integer not null, records integer not null, error text, started_at integer not null, changed_at integer not null
) strict;
create index if not exists saga_run_open on saga_run (status, owner, changed_at);
create table if not exists saga_record (id text not null, seq integer not null, body text not null, primary key (id, seq)) strict;
create table if not exists saga_owner (owner text primary key not null, beats integer not null) strict;
`,
      },
    ],
  },
} as const satisfies TablesByEngine

export const barrierTables = {
  postgres: {
    name: 'the tables of the barrier',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_barrier (
  gid varchar(60) collate "C" not null, branch varchar(40) collate "C" not null, operation varchar(16) collate "C" not null,
  by_operation varchar(16) collate "C" not null, answer text, at bigint not null, primary key (gid, branch, operation)
);
create index if not exists saga_barrier_at on saga_barrier (at);
`,
      },
    ],
  },
  mysql: {
    name: 'the tables of the barrier',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_barrier (
  gid varchar(60) character set ascii collate ascii_bin not null, branch varchar(40) character set ascii collate ascii_bin not null,
  operation varchar(16) character set ascii collate ascii_bin not null, by_operation varchar(16) character set ascii collate ascii_bin not null,
  answer longtext character set utf8mb4, at bigint not null, primary key (gid, branch, operation), key saga_barrier_at (at)
) engine=InnoDB;
`,
      },
    ],
  },
  sqlite: {
    name: 'the tables of the barrier',
    steps: [
      {
        version: 1,
        sql: `
create table if not exists saga_barrier (
  gid text not null, branch text not null, operation text not null, by_operation text not null, answer text, at integer not null,
  primary key (gid, branch, operation)
);
create index if not exists saga_barrier_at on saga_barrier (at);
`,
      },
    ],
  },
} as const satisfies TablesByEngine
