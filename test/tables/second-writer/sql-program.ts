/** The tables of the test, and a program that uses them with plain SQL. The program is careful enough to cause no anomaly itself. */
import { setTimeout as sleep } from 'node:timers/promises'
import { DatabaseSync } from 'node:sqlite'
import { createConnection } from 'mysql2/promise'
import pg from 'pg'
import { afterTest } from '../../support/apps.ts'
import type { Engine } from '../../support/tables.ts'
import { type Item, itemTables, type NewItem, type Store, type TableName, type Where } from './transactions.ts'

export type RunSql = (sql: string) => Promise<readonly object[]>

/** The prefix of the tables' names in the database, by which the proxy recognises the statements on these tables. */
export const tablePrefix = 'raced_'

export function schemaOf(engine: Engine): string[] {
  // Only the database can compare the values of a domain.
  const padded = engine === 'postgres' ? 'padded' : 'char(8)'
  const tables = ['room', 'read_only', ...itemTables].flatMap((name) => [
    `create table ${tablePrefix}${name} (id ${name === 'padded' ? padded : 'integer'} not null primary key,
      grp integer not null, n integer not null, edits integer not null default 0)`,
    `create index ${name}_grp on ${tablePrefix}${name} (grp)`,
  ])
  const triggerOn = (table: string): string =>
    ({
      postgres: `before update on ${table} for each row execute function count_edit()`,
      mariadb: `before update on ${table} for each row set new.edits = old.edits + 1`,
      sqlite: `after update of n, grp on ${table} begin update ${table} set edits = edits + 1 where id = new.id; end`,
    })[engine]
  const countEdit =
    'create function count_edit() returns trigger language plpgsql as $$ begin new.edits = old.edits + 1; return new; end $$'
  const triggers = ['triggered', 'promised'].map((name) => `create trigger ${name}_edits ${triggerOn(tablePrefix + name)}`)
  return [...(engine === 'postgres' ? ['create domain padded as char(8)', countEdit] : []), ...tables, ...triggers]
}

export function sqlStore(engine: Engine, run: RunSql, name: TableName): Store {
  const table = tablePrefix + name
  /** A locking read skips a row that was replaced while the read waited. So the read repeats until a plain read agrees. */
  async function lock(where: string): Promise<Item[]> {
    const select = `select * from ${table} where ${where} order by id`
    for (;;) {
      const locked = await run(engine === 'sqlite' ? select : `${select} for update`)
      if ((await run(select)).length === locked.length) return locked as Item[]
    }
  }
  // An upsert of a row that was read as missing must be an insert, which fails if another writer has created the row.
  let isMissing = false
  async function get(id: number): Promise<Item | null> {
    const [row = null] = await lock(`id = '${id}'`)
    isMissing = row === null
    return row
  }
  const change = async (id: number, statement: string) => (await get(id)) && run(`${statement} where id = '${id}'`)
  const into = ({ id, grp, n }: NewItem): string => `into ${table} (id, grp, n) values ('${id}', ${grp}, ${n})`
  const matching = ({ grp, n }: Where): string => `grp = ${grp}${n === undefined ? '' : ` and n < ${n.lt}`}`
  return {
    get,
    async find(where, options) {
      const rows = await lock(matching(where))
      if (options === undefined) return rows
      const { after, limit } = options
      const follows = after === undefined ? '' : `and (n, id) > (${after.n}, '${after.id}')`
      return (await run(`select * from ${table} where ${matching(where)} ${follows} order by n, id limit ${limit}`)) as Item[]
    },
    count: async (where) => (await run(`select id from ${table} where ${matching(where)}`)).length,
    insert: (row) => run(`insert ${into(row)}`),
    insertIgnore: (row) => run(engine === 'mariadb' ? `insert ignore ${into(row)}` : `insert ${into(row)} on conflict do nothing`),
    update: (id, values) => change(id, `update ${table} set ${Object.entries(values).flat().join(' = ')}`),
    add: (id, { n }) => change(id, `update ${table} set n = n + ${n}`),
    async upsert(row, options) {
      const update = `update ${table} set grp = ${row.grp}, n = ${options ? 'n + ' : ''}${row.n}`
      if (isMissing || (await change(row.id, update)) === null) await run(`insert ${into(row)}`)
    },
    // A delete that found no row must not reach a row that another writer inserts later.
    delete: async (id) => isMissing || change(id, `delete from ${table}`),
  }
}

async function connect(engine: Engine, address: string): Promise<RunSql> {
  if (engine === 'sqlite') {
    const database = new DatabaseSync(address)
    afterTest(() => database.close())
    return async (sql) => database.prepare(sql).all()
  }
  if (engine === 'mariadb') {
    const connection = await createConnection(address)
    afterTest(() => connection.end())
    await connection.query('set session transaction isolation level read committed')
    return async (sql) => (await connection.query(sql))[0] as object[]
  }
  const client = new pg.Client(address)
  await client.connect()
  afterTest(() => client.end())
  // By default, each deadlock would cost a second.
  await client.query('set deadlock_timeout = 50')
  return async (sql) => (await client.query(sql)).rows
}

/** Runs `work` in a transaction, which is rolled back if `work` returns null. Repeats the transaction after a conflict. */
export type Program = <T>(work: (run: RunSql) => Promise<T>) => Promise<T>

/** `address` is the URL of the database, or the path of its file. */
export async function connectProgram(engine: Engine, address: string): Promise<Program> {
  const run = await connect(engine, address)
  return async (work) => {
    for (;;) {
      try {
        await run(engine === 'sqlite' ? 'begin immediate' : 'begin')
        const result = await work(run)
        await run(result === null ? 'rollback' : 'commit')
        return result
      } catch (error) {
        await run('rollback').catch(() => undefined)
        if (!/deadlock|duplicate|database is locked/i.test((error as Error).message)) throw error
        await sleep(1)
      }
    }
  }
}
