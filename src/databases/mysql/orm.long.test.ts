import mysql2 from 'mysql2/promise'
import { afterAll, describe, expect, it, onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import type { Database } from '../contract.ts'
import { newGid } from '../engines-harness.ts'
import { ormConformance } from '../orm-conformance.ts'
import type { Participant } from '../participant-contract.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

const tablesWith = (other: string): string => `
  create table stat (id varchar(40) primary key, name varchar(40) unique, calls int, created int);
  create table sale (id bigint unsigned auto_increment primary key, code varchar(40) unique, note text) auto_increment = 9223372036854775800;
  create table token (id char(32) primary key default (replace(uuid(), '-', '')), code varchar(40) unique, note text);
  create table ${other}.Invoice (id int auto_increment primary key, invoiceNumber varchar(40) unique, State enum('OPEN', 'PAID'), cents int);
  create table odd (id int auto_increment primary key, flag bit(1), kind enum('b', 'a'), at datetime, share float, unique (flag, kind), unique (at));
  create table keyless (note text)`

describe.skipIf(missing !== null).each(['its own pool', 'a pool of the user whose ids go in steps of 7'])(
  `MariaDB over %s${missing === null ? '' : ` (skipped: ${missing})`}`,
  (way) => {
    let participant: Participant
    let other: string
    let pool: mysql2.Pool | undefined
    afterAll(async () => {
      await participant?.close()
      await pool?.end()
    })

    ormConformance(way, {
      lacks: ['partial indexes'],
      async open() {
        const url = await newDatabase('mariadb')
        other = new URL(await newDatabase('mariadb')).pathname.slice(1)
        if (way !== 'its own pool') {
          pool = mysql2.createPool({ uri: url })
          pool.pool.on('connection', (connection) => connection.query('set auto_increment_increment = 7'))
        }
        participant = await mysql('shop', {
          ...(pool === undefined ? { url } : { pool }),
          schema: tablesWith(other),
          connectTimeoutMs: 20_000,
        }).connect()
        await participant.migrate()
        // The other tests here go on with it.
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

    it('names the key that a row of an upsert meets, and has left the row of that key as it was', async () => {
      const database = await begun()
      await database.insertMany('stat', [{ id: 'a', name: 'ann', calls: 1 }])
      await expect(database.upsertMany('stat', 'id', [{ id: 'b', name: 'Ann', calls: 2 }])).rejects.toThrow(
        /Duplicate entry 'Ann' for key '.*name'/,
      )
      expect(await database.sql`select calls from stat`).toEqual([{ calls: 1 }])
    })

    it('keeps keys of every type as they are while it guards them, and returns all digits of a float', async () => {
      const database = await begun()
      const rows = [1, 1234567.5].map((share) => ({ flag: 1, kind: 'a', share }))
      for (const key of [
        ['flag', 'kind'],
        ['kind', 'flag'],
      ])
        expect(await database.upsertMany('odd', key, rows, { returning: ['flag', 'kind', 'share'] })).toEqual([rows[1], rows[1]])
    })

    it('finds a new row whose key was rounded by its id, and says so where it cannot', async () => {
      const database = await begun()
      const rows = [{ at: new Date(1_100) }]
      expect(await database.insertMany('odd', rows, { onConflict: 'ignore', returning: ['at'] })).toEqual([{ at: new Date(1_000) }])
      await expect(database.upsertMany('odd', 'at', rows, { returning: ['id'] })).rejects.toThrow('has rounded its key')
      await expect(database.insertMany('keyless', [{ note: 'a' }], { onConflict: 'ignore', returning: ['note'] })).rejects.toThrow(
        'give a unique key',
      )
    })

    it("lets the app's own statement write to another database", async () => {
      const database = await begun()
      await database.run({ sql: `insert into \`${other}\`.\`Invoice\` (cents) values (1)`, params: [] })
      await database.run({ sql: `update ${other}.Invoice set cents = 2`, params: [] })
      expect(await database.selectIn(`${other}.Invoice`, 'cents', [2])).toHaveLength(1)
    })
  },
)
