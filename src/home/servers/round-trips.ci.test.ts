/** Tests what a batch of table commands sends to a home in PostgreSQL and to MariaDB. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest } from '../../../test/support/apps.ts'
import { openDatabase, type Step, startSteps } from '../../../test/support/tables.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { accept, type Row, table } from '../../entries/index.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'

const missing = serverMissing('postgres') ?? serverMissing('mariadb')

interface Request {
  readonly server: 'postgres' | 'mariadb'
  /** One more than the highest number among the requests that had a response when this one was sent. */
  readonly roundTrip: number
  readonly text: string
}

async function startShop(walletColumns = '') {
  let requests: Request[] = []
  let answered = 0
  const latest = new Map<object, number>()
  const through = (server: Request['server']) => async (url: string) => {
    const proxy = await TcpProxy.to(Number(new URL(url).port))
    afterTest(() => proxy.close())
    proxy.beforeEachPiece(({ data, direction, connection }) => {
      if (direction === 'down') answered = Math.max(answered, latest.get(connection) ?? 0)
      else {
        latest.set(connection, answered + 1)
        requests.push({ server, roundTrip: answered + 1, text: data.toString('latin1', 5) })
      }
    })
    return Object.assign(new URL(url), { port: proxy.port }).href
  }
  const shopSql = 'create table stock (id int primary key, n int); insert into stock values (1, 100)'
  const bankSql = `create table wallet (id int primary key, n int${walletColumns}); insert into wallet (id, n) values (1, 100), (2, 100)`
  const shop = await openDatabase('postgres', shopSql, 'shop', through('postgres'))
  const bank = await openDatabase('mariadb', bankSql, 'bank', through('mariadb'))
  const tables = { stock: table<Row>(shop.handle, 'stock').key('id'), wallets: table<Row>(bank.handle, 'wallet').key('id') }
  const { batch } = await startSteps(tables, { home: shop.handle })
  /** The first batches read the catalog, and heartbeats or clean-ups may coincide with any other. So the fewest requests count. */
  async function warmRequests(): Promise<Request[]> {
    const batches: Request[][] = []
    while (batches.length < 10) {
      ;[requests, answered] = [[], 0]
      latest.clear()
      await batch(buy(1), buy(2))
      batches.push([...requests])
    }
    return batches.reduce((fewest, each) => (each.length < fewest.length ? each : fewest))
  }
  return { batch, warmRequests, runInBank: bank.runExternal }
}

const buy =
  (buyer: number): Step =>
  async ({ stock, wallets }) => {
    const [, wallet] = await Promise.all([stock.get(1), wallets.get(buyer)])
    stock.add(1, { n: -1 })
    wallets.add(buyer, { n: -1 })
    return accept(wallet.n)
  }

describe.skipIf(missing !== null)(`a warm batch over PostgreSQL and MariaDB${skipSuffix(missing)}`, { timeout: 60_000 }, () => {
  it.each([
    ['a plain table', ''],
    ['a table whose default reads the clock', ', at datetime(6) default now(6)'],
  ])('takes five round trips, and reads the definition of %s once', async (_, columns) => {
    const requests = await (await startShop(columns)).warmRequests()
    const sentTo = (server: Request['server']) => requests.filter((request) => request.server === server)
    expect(new Set(sentTo('postgres').map(({ roundTrip }) => roundTrip))).toEqual(new Set([1, 2, 4]))
    const verbsIn = (text: string) => text.split('; ').map((statement) => /(?:xa |show )?\w+/.exec(statement)?.[0])
    expect(sentTo('mariadb').map(({ roundTrip, text }) => [roundTrip, verbsIn(text).slice(-5)])).toEqual([
      [1, ['xa start', 'insert', 'select', 'select', 'show create']],
      [2, ['update', 'select']],
      [3, [expect.any(String), expect.any(String), 'insert', 'xa end', 'xa prepare']],
      [5, ['xa commit']],
    ])
  })

  it.each([
    ['a new trigger', 'create trigger fee before update on wallet for each row set new.n = new.n - 10', [90, 79], 68],
    ['an altered column', 'alter table wallet modify n decimal(5, 1)', ['90.0', '89.0'], '88.0'],
  ])('notices %s before it commits', async (_, migration, results, left) => {
    const { batch, warmRequests, runInBank } = await startShop()
    await warmRequests()
    await runInBank(migration)
    expect(await batch(buy(1), buy(1))).toEqual(results)
    expect(await runInBank('select n from wallet where id = 1')).toEqual([{ n: left }])
  })
})
