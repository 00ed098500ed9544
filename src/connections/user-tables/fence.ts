/** The table that the fence needs in the user's database, defined as migration steps (see `connections/migration-steps.ts`). */
import type { TablesByEngine } from '../migration-steps.ts'

export const fenceTables = {
  postgres: {
    name: 'the tables of the fence',
    steps: [
      {
        version: 1,
        sql: 'create table if not exists headrace_fence (resource text collate "C" primary key, token bigint not null)',
      },
    ],
  },
  mysql: {
    name: 'the tables of the fence',
    steps: [
      {
        version: 1,
        sql: 'CREATE TABLE IF NOT EXISTS headrace_fence (resource VARBINARY(512) NOT NULL PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB',
      },
    ],
  },
  sqlite: {
    name: 'the tables of the fence',
    steps: [
      {
        version: 1,
        sql: 'create table if not exists headrace_fence (resource text primary key, token integer not null) strict, without rowid',
      },
    ],
  },
} as const satisfies TablesByEngine
