/**
 * Measures follow-ups under `headrace start`, while a round trip to PostgreSQL takes a millisecond. Run with
 * `npm run bench -- flows`. It needs Linux, PostgreSQL, wrk and a C compiler, and it installs DBOS into .cache.
 * bench/README.md describes the method.
 *
 * Environment variables restrict a run, for example to profile it:
 *
 *     BENCH_GROUP=flood             runs only this group: no-sends, flood or checkout
 *     BENCH_CONTENDER=headrace-64   runs only this contender, and leaves out the ratios
 *     BENCH_SECONDS=20              sets how long each contender is measured in each round. A flood lasts until it is applied.
 */
import { headraceOnPostgres } from './distance/contenders.ts'
import { requirePrograms, secondsPerTurn, selectComparisons } from './distance/settings.ts'
import { checkoutOnDbos, checkoutOnHeadrace } from './flows/checkout.ts'
import { dbosVersion } from './flows/dbos-install.ts'
import { floodSize, lightCallers, saturatingCallers, withFlood, withoutFlood } from './flows/flood.ts'
import { plainShop, shopWithTimers, storedTimers } from './flows/shop.ts'
import { bench, comparison, format } from './harness.ts'

const seconds = secondsPerTurn(2)
const checkoutSeconds = secondsPerTurn(3)
const concurrencies = [64, 256] as const

const route = '/commands/order.tables'
const plain = headraceOnPostgres(plainShop)

const noSends = comparison({
  unit: 'orders/s',
  contenders: {
    'timers-64': shopWithTimers(route, 64, seconds),
    'plain-64': plain(route, 64, seconds),
    'timers-256': shopWithTimers(route, 256, seconds),
    'plain-256': plain(route, 256, seconds),
  },
  figures: concurrencies.flatMap((connections) => {
    const [timers, none] = [`timers-${connections}`, `plain-${connections}`] as const
    return [
      { name: `orders next to ${format(storedTimers)} timers, ${connections} connections`, of: timers },
      { name: '… in an app without follow-ups', of: none },
      { name: '… with timers relative to without', ratio: [timers, none], goal: { atLeast: 0.95 } },
    ] as const
  }),
})

const flood = comparison({
  unit: 'orders/s',
  contenders: {
    'saturating': withoutFlood(saturatingCallers, seconds),
    'saturating-flood': withFlood(saturatingCallers),
    'light': withoutFlood(lightCallers, seconds),
    'light-flood': withFlood(lightCallers),
  },
  figures: [
    { name: 'the usual rate: orders from saturating callers', of: 'saturating' },
    ...(['light', 'saturating'] as const).flatMap((callers) => {
      const flooded = `${callers}-flood` as const
      return [
        { name: `${format(floodSize)} follow-ups due at once, ${callers} callers`, of: flooded },
        { name: '… relative to the usual rate', ratio: [flooded, 'saturating'], goal: { atLeast: 0.7 } },
        { name: "… with the callers' orders, relative to the usual rate", ratio: [flooded, 'saturating'], take: 'allOrders' },
        { name: "… the callers' median wait", of: flooded, take: 'p50Ms', unit: 'ms' },
        { name: '… their median wait without the flood', of: callers, take: 'p50Ms', unit: 'ms' },
        { name: '… with the flood relative to without', ratio: [flooded, callers], take: 'p50Ms', goal: { atMost: 2 } },
      ] as const
    }),
  ],
})

const checkout = comparison({
  unit: 'flows/s',
  contenders: {
    'headrace-64': checkoutOnHeadrace(64, checkoutSeconds),
    'dbos-64': checkoutOnDbos(64, checkoutSeconds),
    'headrace-256': checkoutOnHeadrace(256, checkoutSeconds),
    'dbos-256': checkoutOnDbos(256, checkoutSeconds),
  },
  figures: concurrencies.flatMap((buyers) => {
    const [headrace, dbos] = [`headrace-${buyers}`, `dbos-${buyers}`] as const
    return [
      { name: `hold, pay, charge and mail, ${buyers} flows at a time`, of: headrace },
      { name: `… DBOS ${dbosVersion}`, of: dbos },
      { name: '… Headrace relative to DBOS', ratio: [headrace, dbos], goal: { atLeast: 10 } },
    ] as const
  }),
})

requirePrograms()

export default bench('flows', { comparisons: selectComparisons({ 'no-sends': noSends, flood, checkout }) })
