/** Commands with `tables` on PostgreSQL, MySQL and MariaDB. */
import { once } from 'node:events'
import { type AddressInfo, connect, createServer } from 'node:net'
import { describe, expect, it } from 'vitest'
import { because } from '../../../test/crash/disk.ts'
import { afterTest, heard, next } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { accept, table } from '../../index.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { count, type Item, items, startItems, tablesOn } from './conformance.ts'

describe.each(['postgres', 'mariadb'] as const)('on %s', (engine) => {
  const missing = serverMissing(engine)
  describe.skipIf(missing !== null)(`tables${because(missing)}`, { timeout: 60_000 }, () => {
    tablesOn(engine)

    it('loses no update of another program that writes the same row all the time', async () => {
      const shop = await startItems(engine)
      const theirs = async () => {
        for (let round = 0; round < 50; round++) await shop.other('update item set n = n + 1000 where id = 1')
      }
      const ours = async () => {
        for (let round = 0; round < 20; round++) await shop.batch(count, count, count)
      }
      await Promise.all([theirs(), ours()])
      expect(await shop.values()).toEqual([50_060, 0, 0])
    })

    it('does not overwrite a row that another program inserts after it was read as missing', async () => {
      const shop = await startItems(engine)
      let isFirst = true
      const raise: Step = async ({ item }) => {
        const row = await item.get(4)
        if (isFirst) await shop.other('insert into item (id, n) values (4, 100)')
        isFirst = false
        item.upsert({ id: 4, n: (row?.n ?? 0) + 1 })
      }
      expect(await shop.batch(raise)).toEqual([null])
      expect(await shop.values()).toEqual([0, 0, 0, 101])
    })

    it('applies the other keys while another program locks a row that a command only writes', async () => {
      const shop = await startItems(engine)
      await shop.other('begin')
      await shop.other('update item set n = 10 where id = 2')
      const conflict = next('headrace:conflict')
      const blocked = shop.batch(({ item }) => item.add(2, { n: 1 }))
      await conflict
      expect(await shop.batch(count)).toEqual([0])
      await shop.other('commit')
      expect(await blocked).toEqual([null])
      expect(await shop.values()).toEqual([1, 11, 0])
    })
  })
})

/** Relays to PostgreSQL. For each transaction that stores outcomes, `counts` gets the number of times that the server was waited for. */
async function countingRelay(url: string, counts: number[]): Promise<string> {
  const target = new URL(url)
  const port = Number(target.port)
  const relay = createServer((client) => {
    const server = connect(port, target.hostname)
    let [sent, answers] = ['', 0]
    client.on('data', (data) => (sent += data.toString('latin1')))
    server.on('data', (data) => {
      // ReadyForQuery ends the answer to each message, and says whether a transaction is open.
      for (const rest of data.toString('latin1').split('Z\0\0\0\u0005').slice(1)) {
        answers += 1
        if (!rest.startsWith('I')) continue
        if (sent.includes('\\"command\\":\\"batched\\"') || sent.includes('"command":"batched"')) counts.push(answers)
        ;[sent, answers] = ['', 0]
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

describe.skipIf(noPostgres !== null)(`a batch on a home in PostgreSQL${because(noPostgres)}`, { timeout: 60_000 }, () => {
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
    const twoWaves: Step = async (tables) => accept([await tables.item.get(3), await count(tables, null)])
    const batchOf = (step: Step) => shop.batch(...Array.from({ length: 64 }, () => step))
    // The first batch also reads the catalog.
    await batchOf(oneWave)
    counts.length = 0
    for (const step of [noWave, oneWave, twoWaves]) await batchOf(step)
    expect(counts).toEqual([1, 2, 3])
  })

  it('blames only the command whose write fails in the message of the commit', async () => {
    const shop = await startItems('postgres')
    const tooLong: Step = ({ item }) => item.update(2, { tag: 'x'.repeat(21) })
    const unsendable: Step = ({ item }) => item.update(2, { tag: '\0' })
    expect(await shop.batch(count, tooLong, count)).toEqual([0, expect.stringMatching(/^sql-failed: .*too long/), 1])
    const other = await startItems('postgres')
    expect(await other.batch(count, unsendable, count)).toEqual([0, expect.stringMatching(/^sql-failed: .*zero character/), 1])
    expect(await other.values()).toEqual([2, 0, 0])
  })

  it('follows a change of type without failing a command', async () => {
    const shop = await startItems('postgres')
    const add: Step = ({ item }) => item.add(1, { n: '0.5' })
    await shop.batch(count)
    await shop.other('alter table item alter column n type numeric(6, 1)')
    const letters = heard('headrace:dead-letter')
    expect(await shop.batch(add, add)).toEqual([null, null])
    expect([await shop.values(), letters]).toEqual([['2.0', '0.0', '0.0'], []])
  })
})
