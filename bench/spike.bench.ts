/**
 * Measures a node under `headrace start` while crowds order one product, with PostgreSQL a millisecond away and on SQLite.
 * bench/README.md states the method. BENCH_GROUP selects a group, and BENCH_DATABASE selects postgres or sqlite.
 */
import { requirePrograms, selectComparisons } from './distance/settings.ts'
import { bench, type Comparison, comparison, type FigureOptions } from './harness.ts'
import { drainAfterKill, drainDuring, drainOnNewOwner, drainUndisturbed, type Flood } from './spike/backlog.ts'
import { atOnce, bystanderWaits, kilobytesPerCaller, resendingRate, underOverload, unitsOutOfTurn } from './spike/crowds.ts'
import { onNewNode, onWarmServer } from './spike/shop.ts'

const titles = { postgres: 'PostgreSQL', sqlite: 'SQLite' }
type Database = keyof typeof titles

const schedule = { rounds: 3, warmUp: false }
const withLogins = { BENCH_LOGINS: '1' }

function crowdFigures<Name extends string>(name: string, of: Name): FigureOptions<Name>[] {
  return [
    { name: `${name}: time until the last reply`, of },
    { name: '… refused, in the worst round', of, take: 'refused', unit: 'buyers', largest: true, goal: { atMost: 0 } },
  ]
}

function crowd(database: Database): Comparison {
  const node = onWarmServer(database)
  const contenders = { 'crowd-5000': node(atOnce(5_000)), 'crowd-15000': node(atOnce(15_000)), scarce: node(unitsOutOfTurn) }
  const figures: FigureOptions<keyof typeof contenders>[] = [
    ...crowdFigures(`${titles[database]}, 15,000 buyers at once`, 'crowd-15000'),
    ...crowdFigures(`${titles[database]}, 5,000 buyers at once`, 'crowd-5000'),
    { name: '… of 1,000 units, sold out of turn in the worst round', of: 'scarce', unit: 'units', largest: true, goal: { atMost: 0 } },
  ]
  if (database === 'sqlite') return comparison({ ...schedule, unit: 's', contenders, figures })
  return comparison({
    ...schedule,
    unit: 's',
    contenders: { ...contenders, pool: onWarmServer('pool')(atOnce(5_000)) },
    figures: [
      ...figures,
      { name: '… a pool: time until the last reply', of: 'pool' },
      { name: '… refused by the pool, in the worst round', of: 'pool', take: 'refused', unit: 'buyers', largest: true },
      { name: "… the pool's time relative to Headrace's", ratio: ['pool', 'crowd-5000'], goal: { atLeast: 7 } },
    ],
  })
}

function newNode(database: Database): Comparison {
  const node = onNewNode(database)
  return comparison({
    ...schedule,
    unit: 's',
    contenders: { 'new-5000': node(atOnce(5_000)), 'new-15000': node(atOnce(15_000)) },
    figures: [
      ...crowdFigures(`${titles[database]}, a new node, 5,000 buyers at once`, 'new-5000'),
      ...crowdFigures(`${titles[database]}, a new node, 15,000 buyers at once`, 'new-15000'),
    ],
  })
}

function resend(database: Database): Comparison {
  const node = onWarmServer(database)
  return comparison({
    ...schedule,
    rounds: 5,
    unit: 'orders/s',
    contenders: {
      'resend-1000': node(resendingRate(1_000)),
      'resend-5000': node(resendingRate(5_000)),
      'resend-15000': node(resendingRate(15_000)),
      refused: onWarmServer(database, { HEADRACE_WAITING_ROOM_MS_MAX: '500' })(resendingRate(15_000)),
    },
    figures: [
      { name: `${titles[database]}, 1,000 connections that resend at once`, of: 'resend-1000' },
      { name: '… 5,000 relative to 1,000', ratio: ['resend-5000', 'resend-1000'], goal: { atLeast: 0.9 } },
      { name: '… 15,000 relative to 1,000', ratio: ['resend-15000', 'resend-1000'], goal: { atLeast: 0.9 } },
      { name: '… 15,000 that are mostly refused, relative to 1,000', ratio: ['refused', 'resend-1000'] },
    ],
  })
}

/** Small batches lower the capacity only if each batch waits for the database, so this group does not run on SQLite. */
function overload(database: Database): Comparison[] {
  if (database === 'sqlite') return []
  return [
    comparison({
      ...schedule,
      rounds: 1,
      unit: 'orders/s',
      contenders: { overload: onWarmServer(database, { HEADRACE_BATCH_COMMANDS_MAX: '4' })(underOverload) },
      figures: [
        { name: `${titles[database]}, batches of 4: peak rate`, of: 'overload', take: 'peakRate' },
        { name: '… rate offered for a minute, relative to the peak', of: 'overload', take: 'offered', unit: '×' },
        { name: '… rate served, relative to the peak', of: 'overload', take: 'ofPeak', unit: '×', goal: { atLeast: 0.9 } },
        { name: '… memory after 60 s, relative to 20 s', of: 'overload', take: 'memoryGrowth', unit: '×', goal: { atMost: 1.1 } },
      ],
    }),
  ]
}

function bystander(database: Database): Comparison {
  return comparison({
    ...schedule,
    unit: 'ms',
    contenders: { bystander: onWarmServer(database, withLogins)(bystanderWaits) },
    figures: [
      { name: `${titles[database]}, 5,000 connections for one product: a batch`, of: 'bystander' },
      { name: '… median wait with another key', of: 'bystander', take: 'otherKey', unit: 'batches', goal: { atMost: 2 } },
      { name: '… median wait with another tenant', of: 'bystander', take: 'otherTenant', unit: 'batches', goal: { atMost: 2 } },
    ],
  })
}

function memory(database: Database): Comparison {
  return comparison({
    ...schedule,
    rounds: 1,
    unit: 'KB',
    contenders: { memory: onNewNode(database)(kilobytesPerCaller) },
    figures: [{ name: `${titles[database]}, memory of a waiting caller`, of: 'memory', goal: { atMost: 15 } }],
  })
}

function floods(database: Database): Comparison {
  const node = onWarmServer(database, withLogins)
  const against = (name: string, flood: Flood): FigureOptions<Flood> => ({
    name: `… ${name}, relative to /livez`,
    ratio: [flood, 'livez'],
    goal: { atLeast: 0.5 },
  })
  return comparison({
    ...schedule,
    unit: 'orders/s',
    contenders: {
      livez: node(drainDuring('livez')),
      outcomes: node(drainDuring('outcomes')),
      query: node(drainDuring('query')),
      invalid: node(drainDuring('invalid')),
      logins: node(drainDuring('logins')),
    },
    figures: [
      { name: `${titles[database]}, draining while 1,000 connections request /livez`, of: 'livez' },
      against('look-ups of outcomes', 'outcomes'),
      against('a query', 'query'),
      against('invalid input', 'invalid'),
      against('failed logins', 'logins'),
    ],
  })
}

function kill(database: Database): Comparison {
  // Each contender has its own node, so that the undisturbed owner is always warm.
  return comparison({
    ...schedule,
    unit: 'orders/s',
    contenders: {
      undisturbed: onWarmServer(database, withLogins)(drainUndisturbed),
      restarted: onWarmServer(database, withLogins)(drainOnNewOwner),
      killed: onWarmServer(database, withLogins)(drainAfterKill),
    },
    figures: [
      { name: `${titles[database]}, draining undisturbed`, of: 'undisturbed' },
      { name: '… after kill -9 of the owner, relative to undisturbed', ratio: ['killed', 'undisturbed'], goal: { atLeast: 0.8 } },
      { name: '… relative to a new owner without an interrupted batch', ratio: ['killed', 'restarted'], goal: { atLeast: 0.8 } },
    ],
  })
}

function selectDatabases(name = process.env['BENCH_DATABASE']): Database[] {
  if (name === undefined) return ['postgres', 'sqlite']
  if (name === 'postgres' || name === 'sqlite') return [name]
  throw new Error(`BENCH_DATABASE must be postgres or sqlite, not '${name}'.`)
}

requirePrograms()

const groups = Object.entries({ crowd, 'new-node': newNode, resend, overload, bystander, memory, floods, kill }).map(
  ([name, group]) => [name, selectDatabases().flatMap((database) => group(database))] as const,
)

export default bench('spike', { libraries: ['fastify', 'pg'], comparisons: selectComparisons(Object.fromEntries(groups)) })
