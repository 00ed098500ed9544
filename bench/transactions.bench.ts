/**
 * Benchmarks the write path and single transactions on database servers. Compares them with the plain drivers and with
 * a hand-written two-phase commit. Run with `npm run bench -- transactions`.
 *
 * For the single transactions, all contenders share one PostgreSQL server and one MariaDB server, but each contender
 * has its own databases. All contenders run the same number of concurrent transactions, and these transactions never
 * touch the same rows.
 *
 * BENCH_GROUP runs only one group of comparisons, such as `BENCH_GROUP=home-in-postgres`.
 */
import { randomUUID } from 'node:crypto'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { type Coordinator, createCoordinator } from 'headrace/transaction'
import { selectComparisons } from './distance/settings.ts'
import { bench, comparison, type ContenderFactory, perSecond, recordLatencies, type Sample } from './harness.ts'
import { pathComparisons } from './path/comparisons.ts'
import { onMariadb, onPostgres, type Transfer, twoPhases } from './transactions/by-hand.ts'
import { failover } from './transactions/failover.ts'
import { ordersOverHttp } from './transactions/http-orders.ts'
import { accounts, type Servers, sharedServers, type Urls } from './transactions/servers.ts'

const callers = 20

interface Applying {
  apply(transfer: Transfer): Promise<unknown>
  close(): Promise<unknown>
}

/**
 * Returns a contender in which `callers` concurrent callers apply transfers. Each caller starts its next transfer when
 * its previous transfer has finished.
 */
function entry(servers: Servers, name: string, transfers: number, open: (urls: Urls) => Promise<Applying> | Applying): ContenderFactory {
  return async ({ quick }) => {
    const applying = await open(await servers.enter(`${name}_${randomUUID().slice(0, 8)}`))
    const total = quick ? 200 : transfers
    return {
      run: () => hammer(total, (transfer) => applying.apply(transfer)),
      async close() {
        await applying.close()
        await servers.leave()
      },
    }
  }
}

async function hammer(total: number, apply: (transfer: Transfer) => Promise<unknown>): Promise<Sample> {
  const latencies = recordLatencies()
  const run = randomUUID().slice(0, 8)
  const one = async (caller: number): Promise<void> => {
    for (let turn = 0; turn < total / callers; turn++) {
      const account = ((turn * callers) % accounts) + caller
      const started = performance.now()
      await apply({ id: `t${run}_${caller}_${turn}`, account })
      latencies.record(performance.now() - started)
    }
  }
  const value = await perSecond(total, () => Promise.all(Array.from({ length: callers }, (_, caller) => one(caller))))
  return { value, ...latencies.percentiles() }
}

type Name = keyof Urls

/** Applies the same transfer as the hand-written contenders, but through Headrace's transaction coordinator. */
function coordinated(names: readonly Name[]): (urls: Urls) => Promise<Applying> {
  return async (urls) => {
    const handles = { stock: postgres('stock', { url: urls.stock }), wallet: mysql('wallet', { url: urls.wallet }) }
    for (const name of names) {
      const participant = await handles[name].connect()
      await participant.migrate()
      await participant.close()
    }
    const coordinator: Coordinator = await createCoordinator({
      deployment: 'bench',
      databases: names.map((name) => handles[name]),
      transactionsMax: callers,
    })
    const sign = { stock: -1, wallet: 1 }
    return {
      apply: ({ id, account }) =>
        coordinator.transaction({ databases: names }, (tx) =>
          Promise.all(
            names.map(async (name) => {
              const database = tx.database(name)
              await database.addMany('account', 'id', [{ id: account, balance: sign[name] }])
              await database.insertMany('entry', [{ id, account, amount: sign[name] }])
            }),
          ),
        ),
      close: () => coordinator.close(),
    }
  }
}

function oneDatabase(engine: string, name: Name, plain: (url: string, connections: number) => Applying) {
  const servers = sharedServers()
  const transfers = 3_000
  return comparison({
    unit: 'transactions/s',
    contenders: {
      headrace: entry(servers, 'ours', transfers, coordinated([name])),
      plain: entry(servers, 'plain', transfers, (urls) => plain(urls[name], callers)),
    },
    figures: [
      { name: `one ${engine}, through the coordinator`, of: 'headrace' },
      { name: `one ${engine}, plain driver`, of: 'plain' },
      { name: `one ${engine}, relative to the plain driver`, ratio: ['headrace', 'plain'], goal: { atLeast: 0.8 } },
    ],
  })
}

function twoDatabases() {
  const servers = sharedServers()
  const transfers = 2_000
  return comparison({
    unit: 'transactions/s',
    contenders: {
      headrace: entry(servers, 'ours', transfers, coordinated(['stock', 'wallet'])),
      unlogged: entry(servers, 'unlogged', transfers, (urls) => twoPhases(urls, callers, false)),
      logged: entry(servers, 'logged', transfers, (urls) => twoPhases(urls, callers, true)),
    },
    figures: [
      { name: 'PostgreSQL and MariaDB, through the coordinator', of: 'headrace' },
      { name: '… two phases by hand, with the decision on disk', of: 'logged' },
      { name: '… two phases by hand, no decision stored', of: 'unlogged' },
      { name: 'relative to two phases by hand, with the decision', ratio: ['headrace', 'logged'], goal: { atLeast: 1 } },
      { name: 'relative to two phases by hand, no decision stored', ratio: ['headrace', 'unlogged'], goal: { atLeast: 1 } },
    ],
  })
}

export default bench('transactions', {
  libraries: ['pg', 'mysql2'],
  comparisons: selectComparisons({
    'in-process': pathComparisons,
    'single': [oneDatabase('PostgreSQL', 'stock', onPostgres), oneDatabase('MariaDB', 'wallet', onMariadb), twoDatabases()],
    'home-in-postgres': [ordersOverHttp('one product', 1, { atLeast: 12 }), ordersOverHttp('10,000 products', 10_000), failover],
  }),
})
