/** The workload and the contenders for the bids of examples/auction. bench/README.md explains the method. */
import { readFileSync } from 'node:fs'
import { TcpProxy } from '../../src/deprecated/testing/tcp-proxy.ts'
import { forkChild } from '../embedded/child.ts'
import type { ContenderFactory } from '../harness.ts'
import { contendersOf, openOnPostgres, type StartServer, startHeadrace } from './contenders.ts'
import type { Workload } from './workloads.ts'

const app = new URL('../../examples/auction/app.ts', import.meta.url)
const bidders = 100_000

/** The same uuids as in requests.lua. User 0 sells all lots. */
const uuidSql = (number: string): string => `('00000000-0000-4000-8000-' || lpad(${number}::text, 12, '0'))::uuid`

export function auction(lots: number): Workload {
  return {
    app,
    settings: { WORKLOAD: 'auction', PRODUCTS: lots, BUYERS: bidders },
    setupSql: `
      ${readFileSync(new URL('schema.sql', app), 'utf8')}
      insert into users (id, name) select ${uuidSql('n')}, 'user ' || n from generate_series(0, ${bidders}) as n;
      insert into lots (id, seller_id, title, details, price, step, closes_at)
        select ${uuidSql('n')}, ${uuidSql('0')}, 'lot ' || n, '{"condition": "used", "tags": ["oak", "chair"]}', 0, 0, now() + interval '7 days'
        from generate_series(1, 10000) as n`,
    // With a step of zero, the price is the second-highest of the bidders' maximums.
    verificationSql: `
      with counted as (select lot_id as id, count(*), count(distinct number) as numbers from bids group by lot_id),
        best as (select lot_id as id, max(maximum) as maximum from bids group by lot_id, bidder_id),
        priced as (select id, (array_agg(maximum order by maximum desc))[2] as second from best group by id)
      select coalesce(sum(count), 0) as commands,
        count(*) filter (where bid_count <> coalesce(numbers, 0) or count <> numbers) as wrong_counts,
        count(*) filter (where price <> coalesce(second, 0)) as wrong_prices
      from lots left join counted using (id) left join priced using (id)`,
  }
}

const startExample: StartServer = (url, directory) => startHeadrace(app, { DATABASE_URL: url })(url, directory)

const startDrizzle: StartServer = async (url) => {
  const { child, message } = await forkChild<{ url: string }>('../distance/auction-pool.ts', [url])
  return { child, url: message.url }
}

const bidsTo =
  (start: StartServer) =>
  (workload: Workload, connections: number, seconds: number): ContenderFactory =>
    contendersOf(workload, (context) => openOnPostgres(workload, start, context))('/commands/lot.bid', connections, seconds)

export const bidsWithTables = bidsTo(startExample)
export const bidsWithDrizzle = bidsTo(startDrizzle)

/** Measures the round trips per batch on the wire, with a proxy between the node and the relay. */
export function roundTripsOfBids(workload: Workload, connections: number, seconds: number): ContenderFactory {
  return async (context) => {
    let proxy: TcpProxy | undefined
    let nodeUrl = ''
    let roundTrips = 0
    const waiting = new WeakSet<object>()
    const startBehindProxy: StartServer = async (databaseUrl, directory) => {
      const url = new URL(databaseUrl)
      proxy = await TcpProxy.to(Number(url.port))
      proxy.beforeEachPiece(({ direction, connection }) => {
        if (direction === 'up') waiting.add(connection)
        else if (waiting.delete(connection)) roundTrips += 1
      })
      url.port = String(proxy.port)
      const node = await startExample(url.href, directory)
      nodeUrl = node.url
      return node
    }
    const readCounts = async () => {
      const metrics = await (await fetch(`${nodeUrl}/metrics`)).text()
      const read = (name: string) => Number(new RegExp(`^headrace_${name}\\S* (\\S+)`, 'm').exec(metrics)?.[1] ?? 0)
      const [batches, bids] = [read('batch_size_commands_count'), read('batch_size_commands_sum')]
      return { roundTrips, reported: read('command_round_trips_total'), batches, bids }
    }
    const opening = async () => bidsTo(startBehindProxy)(workload, connections, seconds)(context)
    const contender = await opening().catch(async (error: unknown) => {
      await proxy?.close()
      throw error
    })
    return {
      async run(round) {
        const before = await readCounts()
        await contender.run(round)
        const after = await readCounts()
        const perBatch = (name: keyof typeof after): number => (after[name] - before[name]) / (after.batches - before.batches)
        return { value: perBatch('roundTrips'), reported: perBatch('reported'), batchSize: perBatch('bids') }
      },
      async close() {
        await contender.close?.()
        await proxy?.close()
      },
    }
  }
}
