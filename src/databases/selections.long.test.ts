/** Tests selections on every kind of pool, in large calls, and with the plans that the engines choose. */
import { describe, expect, it } from 'vitest'
import { openDatabase, startSteps } from '../../test/support/tables.ts'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import { accept, table } from '../entries/index.ts'
import { countEach, selectEach } from './sql/selections.ts'
import { engines, newGid, titleOf } from '../../test/support/databases/engines.ts'
import { selectionOf, where } from '../../test/support/databases/selection-conformance.ts'

for (const engine of engines) {
  const dialect = engine.name.split(' ')[0] as 'PostgreSQL' | 'MariaDB' | 'SQLite'

  async function begin(extraSchema: string) {
    const participant = await (await engine.createDatabase()).open({ extraSchema })
    await participant.migrate()
    return participant.begin({ gid: newGid(), statementTimeoutMs: 60_000 })
  }

  describe.skipIf(engine.skipReason !== null)(titleOf(engine, 'selections'), () => {
    it('return the same values as selectIn, also thousands in one call', async () => {
      const special = { PostgreSQL: 'jsonb', MariaDB: 'json', SQLite: 'text' }[dialect]
      const branch = await begin(
        `create table if not exists bid (id integer primary key, t int, u float(24), s ${special}, price decimal(8, 2), day date, yes boolean)`,
      )
      const { database } = branch
      const rows = Array.from({ length: 3_000 }, (_, id) => ({
        id,
        t: id >> 1,
        u: 1234567.5,
        s: '[1]',
        price: '1.50',
        day: '2026-01-02',
        yes: true,
      }))
      await database.insertMany('bid', rows)
      const stored = (await database.selectIn('bid', 'yes', [true])).sort((a, b) => Number(a['id']) - Number(b['id']))
      const selections = rows.map(({ id }) => selectionOf([where('id', '<=', id), where('id', '>', id - 5)], ['-id'], 2))
      const lists = await selectEach(database, 'bid', selections, { lock: true, rowKey: ['id'] })
      expect(lists).toEqual(rows.map(({ id }) => stored.slice(Math.max(0, id - 1), id + 1).reverse()))
      expect(await countEach(database, 'bid', selections, { waitsForWriters: true })).toEqual(rows.map(({ id }) => Math.min(5, id + 1)))
      await branch.abort()
    })

    it.skipIf(dialect === 'SQLite')('read only a few rows for the top of a group, and for a page deep in a list', async () => {
      const branch = await begin(
        `create table if not exists bid (id integer primary key, lot int not null, amount int not null, note text);
        create index if not exists by_amount on bid (lot, amount, id);
        insert into bid (id, lot, amount) ${dialect === 'PostgreSQL' ? 'select seq, seq % 4, seq >> 3 from generate_series(1, 40000) seq; analyze bid' : 'select seq, seq % 4, seq >> 3 from seq_1_to_40000; analyze table bid'}`,
      )
      const { database } = branch
      const sql = (text: string) => database.run({ sql: text, params: [] })
      const rowsRead = async (): Promise<number> => {
        const [row] = await sql(
          dialect === 'PostgreSQL'
            ? "select seq_tup_read + idx_tup_fetch as n from pg_stat_xact_user_tables where relname = 'bid'"
            : "select sum(variable_value) as n from information_schema.session_status where variable_name in ('handler_read_next', 'handler_read_prev', 'handler_read_rnd_next', 'handler_icp_attempts')",
        )
        return Number(row?.['n'])
      }
      const after = { id: 24_001, lot: 1, amount: 3_000 }
      const orders = [
        ['amount', 'id'],
        ['-amount', '-id'],
        ['lot', 'amount', 'id'],
        ...(dialect === 'PostgreSQL' ? [['-amount', 'id']] : []),
      ]
      const selections = [
        ...orders.flatMap((order) => [null, after].map((cursor) => selectionOf([where('lot', '=', 1)], order, 2, cursor))),
        ...[['id'], ['-id'], ['lot', 'amount', 'id']].map((order) => selectionOf([], order, 2, after)),
      ]
      for (const mode of dialect === 'PostgreSQL' ? ['force_custom_plan', 'force_generic_plan'] : ['']) {
        if (mode !== '') await sql(`select set_config('plan_cache_mode', '${mode}', true)`)
        for (const selection of selections)
          for (const count of [1, 2]) {
            const before = await rowsRead()
            await selectEach(database, 'bid', new Array(count).fill(selection), { lock: true, rowKey: ['id'] })
            expect.soft((await rowsRead()) - before, `${mode} ${count} ${JSON.stringify(selection)}`).toBeLessThan(1_500)
          }
      }
      await branch.abort()
    })
  })
}

for (const engine of ['postgres', 'mariadb'] as const)
  it.skipIf(serverMissing(engine) !== null)(`${engine}: a find that meets a locked row blocks only its own command`, async () => {
    const schema = `create table bid (id integer primary key, lot int, amount int); create index by_lot on bid (lot, amount, id);
      insert into bid values (1, 1, 10), (2, 1, 20), (3, 3, 30), (4, 2, 5), (5, 4, 5)`
    const { handle, runExternal } = await openDatabase(engine, schema)
    const { app, batch } = await startSteps({ bids: table(handle, 'bid').key('id') })
    const lowest = (lot: number) => batch(async ({ bids }) => accept(await bids.find({ lot }, { orderBy: { amount: 'asc' }, limit: 1 })))
    for (const sql of ['begin', 'update bid set amount = 99 where id = 1']) await runExternal(sql)
    const blocked = lowest(1)
    expect(await lowest(3)).toMatchObject([[{ id: 3 }]])
    const heldRow = async () => (await app.link.operations.troubles())?.find(({ check }) => check === 'held-row')?.found
    await expect.poll(heldRow, { timeout: 20_000 }).toContain("a row of 'bid'")
    await runExternal('commit')
    expect(await blocked).toMatchObject([[{ id: 2 }]])
  })
