/**
 * Lists all tables that Headrace owns, by engine, by the file in a release's folder that contains them, and by subject
 * (a component such as the queue or the locks).
 */
import type { Tables, TablesByEngine } from '../../../src/connections/migration-steps.ts'
import { systemTablesIn as ownInMysql } from '../../../src/databases/mysql/system-tables/tables.ts'
import { systemTables as ownInPostgres } from '../../../src/databases/postgres/system-tables/tables.ts'
import { systemTables as ownInSqlite } from '../../../src/databases/sqlite/system-tables/tables.ts'
import { homeTables, secondaryTables } from '../../../src/home/sqlite/tables.ts'
import { lockTables as locksInPostgres } from '../../../src/components/lock/postgres/sql.ts'
import { lockTables as locksInSqlite } from '../../../src/components/lock/sqlite/tables.ts'
import { fenceTables } from '../../../src/connections/user-tables/fence.ts'
import { queueTables as queueInPostgres } from '../../../src/components/queue/postgres/sql.ts'
import { queueTables as queueInSqlite } from '../../../src/components/queue/sqlite/tables.ts'
import { inboxTables, outboxTables } from '../../../src/connections/user-tables/inbox-outbox.ts'
import { barrierTables, sagaTables } from '../../../src/connections/user-tables/saga-log.ts'

export type Engine = keyof TablesByEngine

/** Table definitions by the name of their component, such as `inbox` or `sagas`. */
export type Subjects = Readonly<Record<string, Tables>>

const boxes = (engine: Engine): Subjects => ({ inbox: inboxTables[engine], outbox: outboxTables[engine] })
const runs = (engine: Engine): Subjects => ({ sagas: sagaTables[engine], barrier: barrierTables[engine] })

/** `schema` is the schema of Headrace's own tables in PostgreSQL. A queue in the same database uses that schema too. */
export const storedIn = (schema: string): Readonly<Record<Engine, Readonly<Record<string, Subjects>>>> => ({
  postgres: {
    'parts/runs/postgres.sql': { own: ownInPostgres, ...runs('postgres') },
    'parts/queues/postgres.sql': { queue: queueInPostgres(schema), ...boxes('postgres') },
    'parts/locks/postgres.sql': { locks: locksInPostgres('public'), fence: fenceTables.postgres },
  },
  mysql: {
    'parts/runs/mariadb.sql': { own: ownInMysql(null), ...runs('mysql') },
    'parts/queues/mariadb.sql': boxes('mysql'),
    'parts/locks/mariadb.sql': { fence: fenceTables.mysql },
  },
  sqlite: {
    'parts/runs/runs.sqlite': { own: ownInSqlite, ...runs('sqlite') },
    'parts/queues/shop.sqlite': boxes('sqlite'),
    'parts/queues/queue.sqlite': { queue: queueInSqlite },
    'parts/locks/locks.sqlite': { locks: locksInSqlite, fence: fenceTables.sqlite },
    'apps/files/orders.sqlite': { home: homeTables },
    'apps/files/stock.sqlite': { 'beside home': secondaryTables },
  },
})

export const stored = storedIn('public')
