/** Tests that a command is blamed for an ended session only if sessions survive without the command. */
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { afterTest, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { memory } from '../../entries/memory.ts'
import { mysql } from '../../entries/mysql.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { sqlTemplate } from '../../components/queue/outbox/inbox.ts'
import { interceptedUrl } from '../../../test/support/queue/protocol-proxy.ts'
import { pause } from '../../std/async/backoff.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'

const schema = 'create table if not exists item (id varchar(100) primary key)'
const endEveryMs = 150

const engines = {
  postgres: {
    handle: postgres,
    sleep: 'select pg_sleep(0.6)',
    endOwnSession: 'select pg_terminate_backend(pg_backend_pid())',
    async connect(url: string) {
      const admin = new pg.Client(url)
      await admin.connect()
      afterTest(() => admin.end())
      return () =>
        admin.query(`select pg_terminate_backend(pid) from pg_stat_activity
          where datname = current_database() and backend_type = 'client backend' and pid <> pg_backend_pid()`)
    },
  },
  mariadb: {
    handle: mysql,
    sleep: 'select sleep(0.6)',
    endOwnSession: 'select end_session()',
    async connect(url: string) {
      const admin = await mysql2.createConnection(url)
      afterTest(() => admin.end())
      await admin.query('create function end_session() returns int begin kill connection_id(); return 1; end')
      return async () => {
        const [sessions] = await admin.query<mysql2.RowDataPacket[]>(
          'select id from information_schema.processlist where db = database() and id <> connection_id()',
        )
        // A session may have ended since it was listed.
        await Promise.allSettled(sessions.map(({ id }) => admin.query(`kill ${id}`)))
      }
    },
  },
}

async function shop(engine: keyof typeof engines, isHome: boolean, through = async (url: string) => url) {
  const { handle, connect } = engines[engine]
  const url = new URL(await newDatabase(engine))
  const direct = await handle('stock', { url: url.href, schema }).connect()
  await direct.migrate()
  await direct.close()
  const endSessions = await connect(url.href)
  const proxy = await TcpProxy.to(Number(url.port))
  afterTest(() => proxy.close())
  url.port = String(proxy.port)
  const stock = handle('stock', { url: await through(url.href) })
  const state = { statement: 'select 1', calls: 0 }
  const common = { input: z.object({}), key: () => 'a', retries: 0, timeoutMs: 20_000 }
  const write = command('write', {
    ...common,
    // A memory database has no session that a control batch could keep open.
    databases: isHome ? { stock } : { stock, notes: memory('notes', { tables: { note: { key: 'id' } } }) },
    async run({ id, databases }) {
      state.calls += 1
      await databases.stock.sql(sqlTemplate(state.statement))
      return accept(await databases.stock.insertMany('item', [{ id }]))
    },
  })
  const local = command('local', { ...common, databases: { file: sqlite('file') }, run: () => accept() })
  const limits = { retryBaseMs: 2, retryMaxMs: 50, batchRetriesMax: 100 }
  const app = await startForTest(
    defineApp({ name: 'shop', commands: isHome ? [write] : [write, local], dataDir: temporaryFolder(), ...limits }),
  )
  return { app, write, state, faults: { server: endSessions, proxy: () => proxy.drop() } }
}

for (const [engine, where] of [
  ['postgres', 'in'],
  ['postgres', 'outside'],
  ['mariadb', 'outside'],
] as const) {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(
    `ended sessions on ${engine}, ${where} home${missing === null ? '' : ` (${missing})`}`,
    { timeout: 60_000 },
    () => {
      it.each(['server', 'proxy'] as const)('do not fail a command that is slower than the %s ends them', async (fault) => {
        const { app, write, state, faults } = await shop(engine, where === 'in')
        state.statement = engines[engine].sleep
        const receipt = await app.enqueue(write, {})
        let hasOutcome = false
        const outcome = receipt.outcome().finally(() => (hasOutcome = true))
        for (; state.calls < 20 && !hasOutcome; await pause(endEveryMs)) await faults[fault]()
        state.statement = 'select 1'
        await faults[fault]()
        expect(await outcome).toMatchObject({ status: 'committed' })
      })

      it('fail a command that ends them itself', async () => {
        const { app, write, state } = await shop(engine, where === 'in')
        state.statement = engines[engine].endOwnSession
        expect(await app.submit(write, {})).toMatchObject({ status: 'failed' })
        state.statement = 'select 1'
        expect(await app.submit(write, {})).toMatchObject({ status: 'committed' })
      })
    },
  )
}

it.skipIf(serverMissing('postgres') !== null)(
  'a command fails if it exceeds a transaction_timeout that also ends the control batch',
  async () => {
    const fields = Buffer.from('SFATAL\0C25P04\0Mterminating connection due to transaction timeout\0\0')
    const fatal = Buffer.concat([Buffer.from([0x45, 0, 0, 0, fields.length + 4]), fields])
    const { app, write } = await shop('postgres', true, (url) =>
      interceptedUrl(url, (piece, direction) => (direction === 'down' && piece.includes('SAVEPOINT\0') ? fatal : piece)),
    )
    expect(await app.submit(write, {})).toMatchObject({ status: 'failed' })
  },
)
