import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { openDatabase } from '../../../test/support/tables.ts'
import { PostgresConnection } from '../../connections/postgres/connection.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, command, defineApp, reject, table } from '../../entries/index.ts'

async function start(readsThird = false) {
  const { handle, runExternal } = await openDatabase(
    'postgres',
    `create table item (id text primary key, remaining integer not null, seller integer not null);
    create table wallet (id integer primary key, balance integer not null);
    insert into item values ('a', 99, 9), ('b', 99, 9), ('none', 0, 9);
    insert into wallet select n, 10 * n from generate_series(1, 9) as n`,
  )
  const buy = command('buy', {
    input: z.object({ item: z.string(), buyer: z.union([z.number(), z.string()]) }),
    key: ({ item }) => item,
    retries: 0,
    tables: {
      items: table<{ id: string; remaining: number; seller: number }>(handle, 'item').key('id'),
      wallets: table<{ id: number; balance: number }>(handle, 'wallet').key('id'),
    },
    async run({ input, tables: { items, wallets } }) {
      const item = await items.get(input.item)
      if (!item?.remaining) return reject('sold-out')
      const [wallet, seller] = await Promise.all([wallets.get(input.buyer as number), wallets.get(item.seller)])
      if (wallet === null) return reject('no-wallet')
      if (readsThird) await wallets.get(7)
      wallets.update(wallet.id, { balance: wallet.balance - 1 })
      wallets.update(item.seller, { balance: (seller?.balance ?? 0) + 1 })
      return accept(wallet.balance - 1)
    },
  })
  const app = await startForTest(defineApp({ name: 'shop', dataDir: temporaryFolder(), commands: [buy] }))
  const sent = vi.spyOn(PostgresConnection.prototype, 'sendPipeline')
  onTestFinished(() => sent.mockRestore())
  /** Returns the result, and the number of round trips that have read a declared table. */
  async function order(item: string, buyer: number | string) {
    sent.mockClear()
    const outcome = await app.submit(buy, { item, buyer })
    const waves = sent.mock.calls.filter(([parts]) => parts.some(({ text }) => text.includes('for no key update'))).length
    return [outcome.status === 'committed' ? outcome.result : outcome.code, waves]
  }
  const waves = readsThird ? 3 : 2
  expect([...(await order('a', 1)), ...(await order('b', 2))]).toEqual([9, waves, 19, waves])
  return { order, runExternal }
}

const missing = serverMissing('postgres')
describe.skipIf(missing !== null)(`a handler that awaits one row after the other${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it('gets the rows in one round trip, if their keys come from the input or stay the same', async () => {
    const { order, runExternal } = await start()
    expect(await order('a', 3)).toEqual([29, 1])
    await runExternal('update wallet set balance = 1000 where id in (3, 9)')
    expect(await order('b', 3)).toEqual([999, 1])
    expect(await runExternal('select balance from wallet where id = 9')).toEqual([{ balance: 1001 }])
  })

  it('reads a row itself that was missing, or was not predicted', async () => {
    const { order, runExternal } = await start()
    await runExternal("update item set seller = 8 where id = 'a'")
    expect([await order('a', 3), await order('b', 77)]).toEqual([
      [29, 2],
      ['no-wallet', 2],
    ])
  })

  it.each(['select from wallet for update', 'lock table wallet'])(
    'does not keep waiting for rows that it never needs, after %s',
    async (lock) => {
      const { order, runExternal } = await start()
      await runExternal(`begin; ${lock}`)
      expect((await order('none', 3))[0]).toBe('sold-out')
      await runExternal('commit')
    },
  )

  it('takes no lock ahead of one that it may have to wait for', async () => {
    const { order } = await start(true)
    expect(await order('a', 3)).toEqual([29, 2])
  })

  it('gets no row early that belongs in one statement with a row that is not predicted', async () => {
    const { order, runExternal } = await start()
    await runExternal("update item set seller = 2 where id = 'a'")
    await order('a', 3)
    await runExternal('begin; select from wallet where id = 2 for update')
    const ordered = order('a', 4)
    await expect.poll(() => runExternal('select from pg_locks where pg_backend_pid() = any(pg_blocking_pids(pid))')).not.toEqual([])
    await runExternal('select from wallet where id = 4 for update nowait; commit')
    expect((await ordered)[0]).toBe(39)
  })

  it('waits for a locked row before it locks the rows with higher keys', async () => {
    const { order, runExternal } = await start()
    await runExternal('begin; update wallet set balance = 500 where id = 3')
    const ordered = order('a', 3)
    await expect.poll(() => runExternal('select from pg_locks where pg_backend_pid() = any(pg_blocking_pids(pid))')).not.toEqual([])
    await runExternal('select from wallet where id = 9 for update nowait; commit')
    expect((await ordered)[0]).toBe(499)
  })

  it.each(['abc', '\0', 1.5, 2 ** 40])('does not fail on the key %j, which the handler never uses', async (buyer) => {
    const { order } = await start()
    expect(await order('none', buyer)).toEqual(['sold-out', 1])
  })
})
