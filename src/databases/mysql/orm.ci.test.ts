import mysql2 from 'mysql2/promise'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import type { Database } from '../contract.ts'
import { newGid } from '../../../test/support/databases/engines.ts'
import { ormConformance } from '../../../test/support/databases/orm-conformance.ts'
import type { Participant } from '../participant-contract.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

const tablesWith = (other: string): string => `
  create table stat (id varchar(40) primary key, name varchar(40) unique, calls int, created int);
  create table sale (id bigint unsigned auto_increment primary key, code varchar(40) unique, note text) auto_increment = 9223372036854775800;
  create table token (id char(32) primary key default (replace(uuid(), '-', '')), code varchar(40) unique, note text);
  create table ${other}.Invoice (id int auto_increment primary key, invoiceNumber varchar(40) unique, State enum('OPEN', 'PAID'), cents int);
  create table odd (id int auto_increment primary key, flag bit(1), kind enum('b', 'a'), at datetime, share float, unique (flag, kind), unique (at));
  create table given (id int auto_increment primary key, day date, at datetime(1), price decimal(5, 1), unique (day, at, price));
  create table trimmed (id int auto_increment primary key, mail varchar(40) unique);
  create trigger trimmed before insert on trimmed for each row set new.mail = trim(new.mail);
  create table keyless (note text)`

describe.skipIf(missing !== null).each(['its own pool', 'a pool of the user whose ids go in steps of 7'])(
  `MariaDB with %s${missing === null ? '' : ` (skipped: ${missing})`}`,
  (poolKind) => {
    let participant: Participant
    let other: string
    let pool: mysql2.Pool | undefined
    afterAll(async () => {
      await participant?.close()
      await pool?.end()
    })

    ormConformance(poolKind, {
      lacks: ['partial indexes'],
      async open() {
        const url = await newDatabase('mariadb')
        other = new URL(await newDatabase('mariadb')).pathname.slice(1)
        if (poolKind !== 'its own pool') {
          pool = mysql2.createPool({ uri: url })
          pool.pool.on('connection', (connection) => connection.query('set auto_increment_increment = 7'))
        }
        participant = await mysql('shop', {
          ...(pool === undefined ? { url } : { pool }),
          schema: tablesWith(other),
          connectTimeoutMs: 20_000,
        }).connect()
        await participant.migrate()
        // The suite must not close the participant, because the other tests in this file continue to use it.
        return {
          participant: { begin: (start) => participant.begin(start), reader: participant.reader, close: async () => {} },
          schema: other,
        }
      },
    })

    const begun = async (): Promise<Database> => {
      const branch = await participant.begin({ gid: newGid(), statementTimeoutMs: 20_000 })
      onTestFinished(() => branch.abort())
      return branch.database
    }

    it('names the other unique key that an upserted row violates, and leaves the existing row unchanged', async () => {
      const database = await begun()
      await database.insertMany('stat', [{ id: 'a', name: 'ann', calls: 1 }])
      await expect(database.upsertMany('stat', 'id', [{ id: 'b', name: 'Ann', calls: 2 }])).rejects.toThrow(
        /Duplicate entry 'Ann' for key '.*name'/,
      )
      expect(await database.sql`select calls from stat`).toEqual([{ calls: 1 }])
    })

    it('leaves key columns of every type unchanged in an upsert, and returns all digits of a FLOAT', async () => {
      const database = await begun()
      const rows = [1, 1234567.5].map((share) => ({ flag: 1, kind: 'a', share }))
      for (const key of [
        ['flag', 'kind'],
        ['kind', 'flag'],
      ])
        expect(await database.upsertMany('odd', key, rows, { returning: ['flag', 'kind', 'share'] })).toEqual([rows[1], rows[1]])
    })

    it('returns the right row when the columns round the values of its key', async () => {
      const database = await begun()
      const moments = [1_149, 1_150, 86_399_499, 86_399_999, 86_400_000].map((ms) => new Date(ms))
      const rows = moments.flatMap((moment, at) => [
        { day: moment, at: new Date(0), price: 9 },
        { day: new Date(0), at: moment, price: 8 },
        { day: new Date(0), at: new Date(0), price: 1 + at / 40 },
      ])
      const returned = await database.upsertMany('given', ['day', 'at', 'price'], rows, { returning: ['id'] })
      for (const [at, row] of rows.entries()) {
        await database.sql`insert into given (day, at, price) values (${row.day}, ${row.at}, ${row.price}) on duplicate key update id = last_insert_id(id)`
        expect(await database.sql`select last_insert_id() as id`).toEqual([returned[at]])
      }
    })

    it('does not wait for a locked row when an IN list is empty', async () => {
      const database = await begun()
      await database.insertMany('stat', [{ id: 'a' }])
      const other = await participant.begin({ gid: newGid(), statementTimeoutMs: 2_000 })
      onTestFinished(() => other.abort())
      await other.database.sql`delete from stat where id in (${[]})`
      await other.database.sql`update stat set calls = 1 where id in (${['b']}) or (stat.id in (${[]}))`
    })

    it('finds an inserted row by its id when a trigger changed its key, and fails clearly when that is impossible', async () => {
      const database = await begun()
      const rows = [{ mail: ' a' }]
      expect(await database.insertMany('trimmed', rows, { onConflict: 'ignore', returning: ['mail'] })).toEqual([{ mail: 'a' }])
      await expect(database.upsertMany('trimmed', 'mail', rows, { returning: ['id'] })).rejects.toThrow('changed its key')
      await expect(database.insertMany('keyless', [{ note: 'a' }], { onConflict: 'ignore', returning: ['note'] })).rejects.toThrow(
        'give a unique key',
      )
    })

    it("lets the app's raw SQL write to another database", async () => {
      const database = await begun()
      await database.run({ sql: `insert into \`${other}\`.\`Invoice\` (cents) values (1)`, params: [] })
      await database.run({ sql: `update ${other}.Invoice set cents = 2`, params: [] })
      expect(await database.selectIn(`${other}.Invoice`, 'cents', [2])).toHaveLength(1)
    })
  },
)
