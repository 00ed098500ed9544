/**
 * Tests orphaned branches: MariaDB reports such a branch as committed or rolled back, but keeps its rows and locks. The
 * tests repeat the race that causes this on a real server until it occurs.
 */
import mysql2 from 'mysql2/promise'
import { afterAll, beforeAll, describe, expect, it } from 'vitest'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Participant } from '../participant-contract.ts'
import { onlyOn, type Server, serverMissing, startMariadb } from '../../../test/support/dev-servers/servers.ts'
import { mysql } from './database.ts'

const missing = serverMissing('mariadb')
const unknownXid = 1397
/** The maximum number of attempts to create an orphaned branch. About one attempt in three succeeds. */
const attemptsMax = 500

describe.skipIf(missing !== null)(`an orphaned branch in MariaDB${missing === null ? '' : ` (${missing})`}`, () => {
  let server: Server
  let admin: mysql2.Connection
  const watchers: mysql2.Connection[] = []
  let isWatched = true
  let attempts = 0

  const open = (): Promise<Participant> =>
    mysql('wallet', {
      url: server.url,
      schema: 'create table if not exists item (id varchar(50) primary key)',
      // This timeout is shorter than any lock wait.
      statementTimeoutMs: 900,
    }).connect()

  /**
   * Prepares a branch, and commits or rolls it back while its session is disconnecting. Repeats until the server
   * reports success without ending the branch, and returns that branch's gid.
   */
  async function createOrphan(action: 'commit' | 'rollback'): Promise<string> {
    while (attempts++ < attemptsMax) {
      const gid = `t_${attempts}`
      const one = await mysql2.createConnection(server.url)
      one.on('error', () => undefined)
      const xid = `'${gid}','wallet'`
      for (const text of [
        `xa start ${xid}`,
        `insert into item values ('${gid}')`,
        `insert into headrace_branch (gid, participant, committed, session) values (${xid}, true, connection_id())`,
        `xa end ${xid}`,
        `xa prepare ${xid}`,
      ])
        await one.query(text)
      one.destroy()
      while (!(await ends(`xa ${action} ${xid}`)));
      await admin.query('set session transaction isolation level read uncommitted')
      const there = await isThere(gid)
      await admin.query('set session transaction isolation level read committed')
      if (there !== (await isThere(gid))) return gid
    }
    throw new Error(`The server forgot none of ${attemptsMax} branches.`)
  }

  async function ends(text: string): Promise<boolean> {
    try {
      await admin.query(text)
      return true
    } catch (error) {
      if ((error as { errno?: number }).errno !== unknownXid) throw error
      return false
    }
  }

  async function isThere(id: string): Promise<boolean> {
    const [rows] = await admin.query<mysql2.RowDataPacket[]>(`select id from item where id = '${id}'`)
    return rows.length === 1
  }

  async function prepare(participant: Participant, gid: string): Promise<void> {
    const branch = await participant.begin({ gid, statementTimeoutMs: 20_000 })
    await branch.database.insertMany('item', [{ id: gid }])
    await branch.prepare()
  }

  type QueryCallback = (...args: unknown[]) => void
  /** Intercepts every XA COMMIT that the pool sends. `between` decides whether to send the statement, and when to deliver the response. */
  function onCommits(pool: mysql2.Pool, between: (send: (callback: QueryCallback) => void, callback: QueryCallback) => void): void {
    pool.on('connection', (connection) => {
      const query = connection.query.bind(connection) as unknown as (options: { sql: string }, callback: QueryCallback) => void
      connection.query = ((options: { sql: string }, callback: QueryCallback) => {
        if (/^xa commit/.test(options.sql)) between((then) => query(options, then), callback)
        else query(options, callback)
      }) as never
    })
  }

  /** Retries the call for as long as its error is retryable, as recovery does. */
  async function retry<T>(call: () => Promise<T>): Promise<T> {
    for (;;) {
      try {
        return await call()
      } catch (error) {
        if (!HeadraceError.is(error) || !error.retryable) throw error
        await new Promise((resolve) => setTimeout(resolve, 20))
      }
    }
  }

  beforeAll(async () => {
    server = await startMariadb({ settings: { max_connections: 400, innodb_rollback_on_timeout: 1 } })
    admin = await mysql2.createConnection({ uri: server.url, multipleStatements: true })
    const one = await open()
    await one.migrate()
    await one.close()
  })
  afterAll(async () => {
    isWatched = false
    for (const connection of [admin, ...watchers]) connection?.destroy()
    await server?.stop()
  })

  it('is not confused with a committed branch whose marker another process has since deleted', async () => {
    const [one, pool] = [await open(), mysql2.createPool({ uri: server.url, connectionLimit: 4 })]
    const gid = 'dropped_1'
    await prepare(one, gid)
    await one.close()
    const third = await open()
    // Delete the commit marker after the server has responded to XA COMMIT, and before the participant sends its next statement.
    onCommits(pool, (send, callback) => send((...args) => void retry(() => third.forget([gid])).then(() => callback(...args))))
    const other = await mysql('wallet', { pool }).connect()
    await retry(() => other.commitPrepared(gid))
    expect([await isThere(gid), await retry(() => third.marker(gid))]).toEqual([true, null])
    await Promise.all([other.close(), third.close(), pool.end()])
  })

  it.skipIf(onlyOn('MariaDB'))(
    `is not assumed to be committed when another process has already recovered its XA id${onlyOn('MariaDB')}`,
    async () => {
      const [one, pool] = [await open(), mysql2.createPool({ uri: server.url, connectionLimit: 4 })]
      const gid = 'recalled_1'
      await prepare(one, gid)
      await one.close()
      let lies = 1
      // Fake a successful response to the first XA COMMIT. The branch stays prepared, and the server still lists its XA id.
      onCommits(pool, (send, callback) => (lies-- > 0 ? callback(null, {}, undefined) : send(callback)))
      const other = await mysql('wallet', { pool }).connect()
      await retry(() => other.commitPrepared(gid))
      expect([lies, await isThere(gid)]).toEqual([-1, true])
      await Promise.all([other.close(), pool.end()])
    },
  )

  it('is searched for without leaving the connection in READ UNCOMMITTED, even if the search fails', async () => {
    const pool = mysql2.createPool({ uri: server.url.replace(/test$/, 'mysql'), connectionLimit: 4 })
    const one = await mysql('wallet', { pool }).connect()
    await expect(one.prepared('t_1')).rejects.toThrow('headrace_branch')
    await admin.query("begin; insert into item values ('open_1')")
    const all = await Promise.all(Array.from({ length: 4 }, () => pool.getConnection()))
    for (const connection of all) {
      const [rows] = await connection.query<mysql2.RowDataPacket[]>("select id from test.item where id = 'open_1'")
      expect(rows).toEqual([])
      connection.release()
    }
    await admin.query('rollback')
    await Promise.all([one.close(), pool.end()])
  })

  it('is committed without killing an unrelated session that reuses its session id after a server restart', async () => {
    const one = await open()
    await prepare(one, 'restarted_1')
    const [[last]] = await admin.query<mysql2.RowDataPacket[]>('select max(id) as id from information_schema.processlist')
    await one.close()
    admin.destroy()
    await server.restart({ hard: true })
    const innocents: mysql2.Connection[] = []
    do innocents.push(await mysql2.createConnection(server.url))
    while ((innocents.at(-1)?.threadId ?? 0) < Number(last?.['id']))
    admin = innocents[0] as mysql2.Connection
    const other = await open()
    await retry(() => other.commitPrepared('restarted_1'))
    expect(await isThere('restarted_1')).toBe(true)
    await other.close()
    for (const connection of innocents) await connection.query('select 1')
    for (const connection of innocents.slice(1)) connection.destroy()
  })

  describe.skipIf(onlyOn('MariaDB'))(`on a server whose process list is read frequently${onlyOn('MariaDB')}`, () => {
    beforeAll(async () => {
      // A long process list that is read frequently delays disconnecting sessions, which makes the race more likely.
      for (let index = 0; index < 300; index++) watchers.push(await mysql2.createConnection(server.url))
      for (const watcher of watchers.slice(0, 6))
        void (async () => {
          while (isWatched) await watcher.query('select count(*) from information_schema.processlist')
        })().catch(() => undefined)
    })

    it('can still be committed', async () => {
      const one = await open()
      const gid = await createOrphan('commit')
      const longer = `${gid}_1`
      await prepare(one, longer)
      expect((await retry(() => one.prepared(gid))).map((each) => each.gid).sort()).toEqual([gid, longer])
      await retry(() => one.rollbackPrepared(longer))
      await retry(() => one.commitPrepared(gid))
      expect(await isThere(gid)).toBe(true)
      expect(await retry(() => one.marker(gid))).toBe('committed')
      expect(await retry(() => one.prepared('t_'))).toEqual([])
      await one.close()
    })

    it('can still be rolled back, which releases its locks', async () => {
      const one = await open()
      const gid = await createOrphan('rollback')
      await retry(() => one.rollbackPrepared(gid))
      expect(await retry(() => one.marker(gid))).toBe('aborted')
      await admin.query(`insert into item values ('${gid}')`)
      expect(await retry(() => one.prepared('t_'))).toEqual([])
      await one.close()
    })

    it('is not created when a participant commits a branch right after the preparing process has disconnected', async () => {
      const other = await open()
      await retry(() => other.forget(['headrace_known']))
      const gids = Array.from({ length: 10 }, (_, index) => `left_${index}`)
      for (const gid of gids) {
        const one = await open()
        await prepare(one, gid)
        await one.close()
        await retry(() => other.commitPrepared(gid))
        expect(await isThere(gid), gid).toBe(true)
      }
      // Recovering an orphaned branch writes this placeholder marker. The marker is absent, so no branch was orphaned.
      expect(await retry(() => other.marker('headrace_known'))).toBe(null)
      await other.close()
    })
  })
})
