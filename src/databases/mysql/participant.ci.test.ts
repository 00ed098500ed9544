import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, it } from 'vitest'
import type { Participant } from '../participant-contract.ts'
import { participantConformance } from '../../../test/support/databases/participant-conformance.ts'
import { type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { endBranchManually } from '../../../test/support/mysql-client.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')

const schema = `
  create table if not exists item (id varchar(100) character set utf8mb4 collate utf8mb4_bin primary key, n bigint not null, note text);
  create table if not exists pair (a varchar(100), b bigint, n bigint not null, primary key (a, b));`

for (const pool of ['its own pool', 'a pool of the user', 'a pool that takes one statement at a time'] as const) {
  describe.skipIf(missing !== null)(`MariaDB with ${pool}${missing === null ? '' : ` (${missing})`}`, () => {
    let server: Server
    let proxy: TcpProxy
    const pools: mysql2.Pool[] = []
    const admin = async (database: string, ...texts: string[]): Promise<void> => {
      const client = await mysql2.createConnection({ uri: urlOf(server.port, database), multipleStatements: true })
      try {
        for (const text of texts) await client.query(text)
      } finally {
        client.destroy()
      }
    }
    const open = async (name: string, port: number, database: string): Promise<Participant> => {
      const connectTimeoutMs = 20_000
      const url = urlOf(port, database)
      if (pool === 'its own pool') return mysql(name, { url, schema, connectTimeoutMs }).connect()
      const theirs = mysql2.createPool({ uri: url, connectionLimit: 10, multipleStatements: pool === 'a pool of the user' })
      pools.push(theirs)
      return mysql(name, { pool: theirs, schema, connectTimeoutMs }).connect()
    }

    beforeAll(async () => {
      server = await startMariadb({ settings: { innodb_log_file_size: '4M' } })
      proxy = await TcpProxy.to(server.port)
      await admin('test', 'create database shop character set utf8mb4; create database bare character set utf8mb4')
      await admin('bare', schema)
      const participant = await open('left', server.port, 'shop')
      await participant.migrate()
      await participant.close()
    })
    afterAll(async () => {
      await proxy?.close()
      await Promise.all(pools.map((theirs) => theirs.end().catch(() => undefined)))
      await server?.stop()
    })

    participantConformance({ describe, it }, 'mysql', {
      open: ({ proxied = false, tables = 'migrated', name = 'left' } = {}) =>
        open(name, proxied ? proxy.port : server.port, tables === 'missing' ? 'bare' : 'shop'),
      empty: () => admin('shop', 'delete from item; delete from pair'),
      alter: (sql) => admin('shop', sql),
      insertRaw: async (client, id, n) => {
        await (client as mysql2.PoolConnection).query('insert into item (id, n) values (?, ?)', [id, n])
      },
      releaseClient: (client) => (client as mysql2.PoolConnection).release(),
      // Ends a prepared branch as an operator would. The session that prepared the branch must be killed first, because no other
      // session can end the branch while that session exists.
      async byHand(end, gid, participant) {
        const client = await mysql2.createConnection(urlOf(server.port, 'shop'))
        try {
          await client.query('set session transaction isolation level read uncommitted')
          const [rows] = await client.query<mysql2.RowDataPacket[]>(
            'select session from headrace_branch where gid = ? and participant = ?',
            [gid, participant],
          )
          await client.query(`kill connection ${Number(rows[0]?.['session'])}`)
          await endBranchManually(client, `xa ${end === 'committed' ? 'commit' : 'rollback'} '${gid}','${participant}'`)
        } finally {
          client.destroy()
        }
      },
      restart: (how) => server.restart({ hard: how === 'kill -9' }),
      // Only pools that send several statements at once get the proxy. A pool that waits for each response would never send its
      // commit while the proxy withholds responses.
      ...(pool === 'a pool that takes one statement at a time' ? {} : { proxy: () => proxy }),
    })
  })
}

const urlOf = (port: number, database: string): string => `mysql://root@127.0.0.1:${port}/${database}`
