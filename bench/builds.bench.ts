/**
 * Compares this build with another built checkout, to show whether a change has cost speed. Its figures are not on the
 * benchmarks page. Small differences need about eleven rounds:
 *
 *     BENCH_AGAINST=../before npm run bench -- builds --rounds 11
 *
 * Both builds run a copy of this checkout's apps, so the other checkout can be older than its benchmarks.
 */
import { cpSync, existsSync, mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { fileURLToPath } from 'node:url'
import { type Requests, steady } from './driver/wrk.ts'
import { type Bench, type Context, group } from './harness.ts'
import { postgresAt, type Store, storeInPostgres, storeInSqlite, type Workload } from './servers/databases.ts'
import { cliOf, startNode, type Target, thisCheckout } from './servers/processes.ts'
import { ordersOf, productsMax, shop } from './shop/workload.ts'
import { tpcc, tpccRequests } from './tpcc/workload.ts'

const against = process.env['BENCH_AGAINST']
if (against === undefined || !existsSync(cliOf(against)))
  throw new Error('Set BENCH_AGAINST to another checkout of Headrace, and run npm run build in it first.')
const otherCheckout = path.resolve(against)

function startBuild(context: Context, checkout: string, store: Store): Promise<Target> {
  const [source, copy] = [fileURLToPath(store.workload.app), context.directory()]
  cpSync(path.dirname(source), copy, { recursive: true })
  writeFileSync(path.join(copy, 'package.json'), '{"type":"module"}')
  mkdirSync(path.join(copy, 'node_modules'))
  symlinkSync(checkout, path.join(copy, 'node_modules/headrace'))
  symlinkSync(path.join(checkout, 'node_modules/zod'), path.join(copy, 'node_modules/zod'))
  return startNode(context, store, { build: { checkout, app: path.join(copy, path.basename(source)) } })
}

const compared = (engine: 'postgres' | 'sqlite', workload: Workload, requests: Requests, connections: number) =>
  group({
    rounds: 5,
    async open(context) {
      const postgres = engine === 'postgres' ? await postgresAt(context, 1) : null
      const on = async (checkout: string) => {
        const store = postgres === null ? storeInSqlite(context, workload) : await storeInPostgres(postgres, workload)
        return steady(await startBuild(context, checkout, store), requests, connections)
      }
      return { this: await on(thisCheckout), other: await on(otherCheckout) }
    },
    report: ({ of, ratio }) => [
      [
        ['this build, per second', 'the other build', 'ratio'],
        [of('this'), of('other'), ratio('this', 'other')],
      ],
    ],
  })

export default {
  libraries: [],
  groups: {
    'one-product': compared('postgres', shop, ordersOf(1), 64),
    'many-products': compared('postgres', shop, ordersOf(productsMax), 256),
    'lone-caller': compared('postgres', shop, ordersOf(productsMax), 1),
    'decide': compared('postgres', shop, ordersOf(1, 'order.decide'), 64),
    'own-sql': compared('postgres', shop, ordersOf(1, 'order.databases'), 64),
    'tpcc': compared('postgres', tpcc, tpccRequests, 64),
    'sqlite': compared('sqlite', shop, ordersOf(1), 64),
  },
} satisfies Bench
