import mysql from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { type FencedRegisters, fenceConformance } from '../../../../test/support/lock/fence-conformance.ts'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { mysqlFence, mysqlFenced, mysqlFenceSql } from './fence.ts'

const missing = serverMissing('mariadb')

describe.skipIf(missing !== null)(`the fence in MariaDB${missing === null ? '' : ` (${missing})`}`, () => {
  let url: string
  let pool: mysql.Pool
  beforeAll(async () => {
    url = await newDatabase('mariadb')
    pool = mysql.createPool({ uri: url, connectionLimit: 30 })
    await pool.query(mysqlFenceSql)
    await pool.query('create table register (name varbinary(512) primary key, value bigint not null)')
    await pool.query('create table duel (name varchar(9) primary key, n int not null)')
    await pool.query("insert into duel values ('ours', 0), ('theirs', 0)")
  })
  afterAll(() => pool.end())

  const registers = (client: mysql.Connection | mysql.Pool): FencedRegisters => ({
    async read(name) {
      const [rows] = await client.query<mysql.RowDataPacket[]>('select value from register where name = ?', [name])
      return Number(rows[0]?.['value'] ?? 0)
    },
    async write(name, value) {
      await client.query('insert into register values (?, ?) on duplicate key update value = values(value)', [name, value])
    },
  })

  const touch = (client: mysql.Connection, name: string) => client.query('update duel set n = n + 1 where name = ?', [name])
  /**
   * Makes the transaction of `client` the victim of a deadlock. The competing transaction writes more rows, because the
   * server keeps the transaction that has written more.
   */
  const loseDuel = async (client: mysql.Connection): Promise<void> => {
    await touch(client, 'ours')
    const other = await pool.getConnection()
    try {
      await other.query('start transaction')
      await other.query(`insert into duel values ${Array.from({ length: 200 }, (_, n) => `('${n}', 0)`).join()}`)
      await touch(other, 'theirs')
      const ends = await Promise.allSettled([touch(client, 'theirs'), touch(other, 'ours')])
      expect(ends.map(({ status }) => status)).toEqual(['rejected', 'fulfilled'])
    } finally {
      await other.query('rollback')
      other.release()
    }
  }

  fenceConformance({ describe, it }, 'mysql', {
    concurrent: true,
    outsideTransaction: (lease) => mysqlFence(pool, lease),
    fenced: (lease, run) =>
      mysqlFenced(pool, lease, (connection) => run({ ...registers(connection), release: () => connection.release() })),
    read: (name) => registers(pool).read(name),
    runIgnoringErrors: (lease, steps) =>
      mysqlFenced(pool, lease, async (connection) => {
        for (const step of steps) {
          if (step === 'undo') await loseDuel(connection)
          else if (step === 'commit') await connection.query('commit')
          else if (step === 'fail') await connection.query("insert into duel values ('ours', 0)").catch(() => {})
          else await registers(connection).write(step.write, step.value)
        }
      }),
    holdsAfterEnd: true,
    remote: {
      url: () => url,
      commit: 'SET autocommit = 1',
      lost: Buffer.from('\x14\0\0\x01\xff\xdd\x07#HY000server gone', 'latin1'),
      async fencedThrough(address, lease, run) {
        const through = mysql.createPool(address)
        try {
          await mysqlFenced(through, lease, (connection) => run(registers(connection)))
        } finally {
          await through.end()
        }
      },
    },
    async withoutTable(run) {
      await pool.query('rename table headrace_fence to hidden')
      await run()
      await pool.query('rename table hidden to headrace_fence')
    },
  })

  it("adds one statement to a transaction, runs it before the fence, and restores the session's settings", async () => {
    const lease = { tokens: new Map([['calls', 7]]) }
    for (const [setUp, calls] of [
      ['SET autocommit = 1', 6],
      ['SET autocommit = 0', 6],
      // A previous user of the connection has left a transaction open.
      ['START TRANSACTION', 7],
    ] as const) {
      const alone = mysql.createPool({ uri: url, connectionLimit: 1 })
      const texts: string[] = []
      const counted = {
        async getConnection() {
          const connection = await alone.getConnection()
          const query = connection.query.bind(connection) as (...call: unknown[]) => unknown
          return Object.assign(connection, {
            query(text: string, values: unknown) {
              texts.push(text)
              return query(text, values)
            },
          })
        },
      }
      const fenced = () =>
        mysqlFenced(counted as never, lease, (connection) => connection.query('update duel set n = n + 1 where name = ?', ['ours']))
      const read = async (): Promise<number> =>
        Number((await pool.query<mysql.RowDataPacket[]>("select n from duel where name = 'ours'"))[0][0]?.['n'])
      if (setUp !== 'START TRANSACTION') await alone.query(setUp)
      const before = await read()
      await fenced()
      if (setUp === 'START TRANSACTION') await alone.query(setUp)
      texts.length = 0
      await fenced()
      expect([setUp, texts.length, await read()]).toEqual([setUp, calls, before + 2])
      const [[left]] = await alone.query<mysql.RowDataPacket[]>('select @@autocommit as alone')
      expect(left?.['alone']).toBe(setUp === 'SET autocommit = 0' ? 0 : 1)
      await alone.end()
    }
  })
})
