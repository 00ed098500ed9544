/** Tests commands that declare `tables`, on PostgreSQL, MySQL and MariaDB. */
import { createHash } from 'node:crypto'
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, collectEvents, nextEvent } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { accept, table } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'
import { count, type Item, items, startItems, tablesOn } from '../../../test/support/owner/tables/conformance.ts'
import { viewsOn } from '../../../test/support/owner/tables/view-conformance.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`tables${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
    tablesOn(engine)
    viewsOn(engine)

    it('loses no update of another program that constantly writes the same row', async () => {
      const shop = await startItems(engine)
      const theirs = async () => {
        for (let round = 0; round < 50; round++) await shop.runExternal('update item set n = n + 1000 where id = 1')
      }
      const ours = async () => {
        for (let round = 0; round < 20; round++) await shop.batch(count, count, count)
      }
      await Promise.all([theirs(), ours()])
      expect(await shop.values()).toEqual([50_060, 0, 0])
    })

    it('gets a new id if another program has already used the id from nextId()', async () => {
      const { handle, runExternal } = await openDatabase(engine, 'create table line (id serial primary key, n integer)')
      const shop = await startSteps({ line: table<{ id: number }>(handle, 'line').key('id') })
      let races = 3
      const append: Step = async ({ line }) => {
        const id = await line.nextId()
        if (races-- > 0) await runExternal('insert into line (n) values (0)')
        line.upsert({ id, n: 1 })
      }
      expect(await shop.batch(append)).toEqual([null])
      expect(await runExternal('select n from line where n = 0')).toHaveLength(engine === 'postgres' ? 1 : 3)
    })

    it('fails no command while another program repeatedly alters the table', async () => {
      const shop = await startItems(engine, '', { retryBaseMs: 1, retryMaxMs: 20, batchRetriesMax: 100 })
      let isAltering = true
      const alter = async () => {
        for (let round = 0; round < 12; round++)
          await shop.runExternal(`alter table item add column c${round} integer${engine === 'mariadb' ? ', force' : ''}`)
        isAltering = false
      }
      const altering = alter()
      const results: unknown[] = []
      while (isAltering) results.push(...(await shop.batch(count)))
      await altering
      expect(results).toEqual(results.map((_, place) => place))
    })

    it('applies the other keys while another program locks a row that a command only writes', async () => {
      const shop = await startItems(engine)
      await shop.runExternal('begin')
      await shop.runExternal('update item set n = 10 where id = 2')
      const conflict = nextEvent('headrace:conflict')
      const blocked = shop.batch(({ item }) => item.add(2, { n: 1 }))
      await conflict
      expect(await shop.batch(count)).toEqual([0])
      await shop.runExternal('commit')
      expect(await blocked).toEqual([null])
      expect(await shop.values()).toEqual([1, 11, 0])
    })
  })
})

/**
 * Starts a TCP proxy to PostgreSQL, and returns its URL. For each transaction that stores outcomes, the proxy appends
 * the number of round trips to `counts`.
 */
async function countingRelay(url: string, counts: number[]): Promise<string> {
  const target = new URL(url)
  const port = Number(target.port)
  const relay = createServer((client) => {
    const server = connect(port, target.hostname)
    let [sent, responses] = ['', 0]
    client.on('data', (data) => (sent += data.toString('latin1')))
    server.on('data', (data) => {
      // PostgreSQL ends each response with a ReadyForQuery message, which says whether a transaction is open.
      for (const rest of data.toString('latin1').split('Z\0\0\0\u0005').slice(1)) {
        responses += 1
        if (!rest.startsWith('I')) continue
        if (sent.includes('\\"command\\":\\"batched\\"') || sent.includes('"command":"batched"')) counts.push(responses)
        ;[sent, responses] = ['', 0]
      }
    })
    for (const [from, to] of [
      [client, server],
      [server, client],
    ] as const)
      from.on('error', () => to.destroy()).pipe(to)
  })
  await once(relay.listen(0, '127.0.0.1'), 'listening')
  afterTest(() => void relay.close())
  target.port = String((relay.address() as AddressInfo).port)
  return target.href
}

const noPostgres = serverMissing('postgres')

describe.skipIf(noPostgres !== null)(`a batch on a home in PostgreSQL${skipSuffix(noPostgres)}`, { timeout: 60_000 }, () => {
  it('takes one round trip for each wave of reads, plus one', async () => {
    const counts: number[] = []
    const schema = `${items}; create table line (id bigserial primary key, item integer references item)`
    const { handle } = await openDatabase('postgres', schema, 'shop', (url) => countingRelay(url, counts))
    const shop = await startSteps({ item: table<Item>(handle, 'item').key('id'), line: table<{ id: number }>(handle, 'line').key('id') })
    const noWave: Step = ({ item }) => item.add(2, { n: 1 })
    const oneWave: Step = async ({ item, line }) => {
      const [id] = await Promise.all([line.nextId(), item.get(1), item.find({ tag: 'b' })])
      line.insert({ id, item: 1 })
      item.add(1, { n: 1 })
    }
    const twoWaves: Step = async (tables) =>
      accept([await tables.item.get(3), await Promise.all([tables.item.get(2), count(tables, null)])])
    const batchOf = (step: Step) => shop.batch(...Array.from({ length: 64 }, () => step))
    // Do not count the first batch, because it also reads the table definitions.
    await batchOf(oneWave)
    counts.length = 0
    const hotRowFirst: Step = async (tables) => accept([await count(tables, null), await tables.item.get(3)])
    for (const step of [noWave, oneWave, twoWaves, hotRowFirst, hotRowFirst, hotRowFirst]) await batchOf(step)
    // The last batch needs only two round trips, because its second read has had the same key twice, and is prefetched.
    expect(counts).toEqual([1, 2, 3, 3, 3, 2])
  })

  it('fails only the responsible command if a write that is sent together with the COMMIT fails', async () => {
    const shop = await startItems('postgres')
    const tooLong: Step = ({ item }) => item.update(2, { tag: 'x'.repeat(21) })
    const unsendable: Step = ({ item }) => item.update(2, { tag: '\0' })
    expect(await shop.batch(count, tooLong, count)).toEqual([0, expect.stringMatching(/^sql-failed: .*too long/), 1])
    const other = await startItems('postgres')
    expect(await other.batch(count, unsendable, count)).toEqual([0, expect.stringMatching(/^sql-failed: .*zero character/), 1])
    expect(await other.values()).toEqual([2, 0, 0])
  })

  it('fails no command because of a connection that has stopped responding', async () => {
    let proxy: TcpProxy | undefined
    const { handle } = await openDatabase('postgres', items, 'shop', async (url) => {
      const target = new URL(url)
      proxy = await TcpProxy.to(Number(target.port))
      afterTest(() => proxy?.close())
      target.port = String(proxy.port)
      return target.href
    })
    const shop = await startSteps({ item: table<Item>(handle, 'item').key('id') }, { handlerTimeoutMs: 1_000, statementTimeoutMs: 2_000 })
    await shop.batch(count)
    proxy?.forget()
    expect(await shop.batch(count)).toEqual([1])
  })

  it('refuses a value that is too long for its index, even if a later command overwrites it', async () => {
    const shop = await startItems('postgres', 'alter table item alter column tag type text; create index on item (tag)')
    const set =
      (tag: string): Step =>
      ({ item }) =>
        item.update(1, { tag })
    const long = Array.from({ length: 100 }, (_, n) => createHash('sha256').update(String(n)).digest('hex')).join('')
    expect(await shop.batch(set(long), set('short'))).toEqual([expect.stringMatching(/^sql-failed: .*index row/), null])
  })

  it('adapts to a changed column type without failing a command', async () => {
    const shop = await startItems('postgres')
    const add: Step = ({ item }) => item.add(1, { n: '0.5' })
    await shop.batch(count)
    await shop.runExternal('alter table item alter column n type numeric(6, 1)')
    const deadLetters = collectEvents('headrace:dead-letter')
    expect(await shop.batch(add, add)).toEqual([null, null])
    expect([await shop.values(), deadLetters]).toEqual([['2.0', '0.0', '0.0'], []])
  })
})
