/**
 * Runs the crash scenarios of `points.long.test.ts` with databases on servers. The process is killed at every crash point
 * of a transaction, and the next process is killed at every crash point of recovery. The simulation has the other
 * combinations of PostgreSQL servers and files.
 */
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { type TransactionCrashPointName, transactionCrashPointNames } from '../../src/std/crash-point.ts'
import type { LoadShape } from './load.ts'
import type { CrashPlace } from './process.ts'
import { type DatabaseSet, newPlaces, type Servers, serversMissing, startServers, stopServers } from './servers.ts'
import { assertInvariants, runScenario } from './scenario.ts'
import { temporaryFolder } from './world.ts'

const sets = {
  'all in MariaDB': { of: { stock: 'mariadb', orders: 'mariadb', wallet: 'mariadb' }, shared: true },
  'one in PostgreSQL, one a file, one in MariaDB': { of: { stock: 'postgres', wallet: 'mariadb' } },
  'all in one PostgreSQL database, which is home': { of: { stock: 'postgres', orders: 'postgres', wallet: 'postgres' }, shared: true },
} as const satisfies Record<string, DatabaseSet>

type SetName = keyof typeof sets

interface Mode {
  readonly shape: LoadShape
  readonly limits: Readonly<Record<string, number>>
}

const modes = {
  /** Every caller waits for its outcome. */
  direct: { shape: { senders: 8, commandsPerSender: 8, enqueued: 0, poisoned: 0 }, limits: {} },
  /** Every command is persisted before it is acknowledged. */
  enqueued: { shape: { senders: 8, commandsPerSender: 8, enqueued: 1, poisoned: 0 }, limits: { HEADRACE_BATCH_COMMANDS_MAX: 8 } },
  /**
   * Some commands fail. Their keys wait during the retries. Each failed command is then skipped, or blocks its key
   * until it is redriven.
   */
  poisoned: { shape: { senders: 8, commandsPerSender: 6, enqueued: 0.5, poisoned: 0.12 }, limits: { HEADRACE_BATCH_COMMANDS_MAX: 4 } },
  /** All commands are table commands, and some of them fail. When home is in PostgreSQL, their writes are sent together with the commit. */
  tables: {
    shape: { senders: 8, commandsPerSender: 6, enqueued: 0.5, poisoned: 0.12, tables: 1 },
    limits: { HEADRACE_BATCH_COMMANDS_MAX: 4 },
  },
  /** Each batch has one command, so the workload lasts for several rounds of the periodic cleanup. */
  single: {
    shape: { senders: 8, commandsPerSender: 24, enqueued: 0, poisoned: 0 },
    limits: { HEADRACE_BATCH_COMMANDS_MAX: 1 },
  },
} as const satisfies Record<string, Mode>

type ModeName = keyof typeof modes
type Point = CrashPlace['name']

interface Case {
  readonly title: string
  readonly set: SetName
  readonly mode: ModeName
  /** The crash point at which each successive process is killed. One more process then runs without being killed. */
  readonly deaths: readonly CrashPlace[]
}

const ofTransactions = transactionCrashPointNames.filter((name) => name.startsWith('transaction.') && name !== 'transaction.before-forget')
const ofRecovery = transactionCrashPointNames.filter((name) => name.startsWith('recovery.'))
const ofCommit = ['commit.inside-decision', 'commit.after-decision', 'acknowledge.before'] as const

/**
 * For each crash point, the recovery crash points that the next process can reach. These depend on whether the crash
 * left the prepared branches with or without a decision.
 */
const leaves: Partial<Record<Point, readonly TransactionCrashPointName[]>> = {
  'transaction.before-decision': ofRecovery,
  'transaction.after-decision': ['recovery.after-decide', 'recovery.between-branches'],
  'commit.after-decision': ['recovery.after-decide', 'recovery.between-branches'],
}

/** The crash points that apply when home is the PostgreSQL database itself. No transaction is prepared in that setup. */
const ofServerHome = [
  'append.before-commit',
  'append.after-commit',
  'commit.before-decision',
  'commit.after-decision',
  'acknowledge.before',
] as const
const homeSet = 'all in one PostgreSQL database, which is home'

const spread = ['direct', 'enqueued', 'poisoned'] as const

/**
 * Has a case for each database combination and crash point. The first process is killed when it first reaches the
 * point, the second during recovery, and the third when it reaches the point for the third time.
 */
const allCases: readonly Case[] = (Object.keys(sets) as SetName[]).flatMap((set, index) => {
  if (set === homeSet)
    return ofServerHome.flatMap((name) => {
      const deaths = [1, 1, 5].map((visit) => ({ name, visit }))
      // Skip the append points for table commands, because appending works the same for every form of command.
      return [caseOf(set, 'poisoned', deaths), ...(name.startsWith('append.') ? [] : [caseOf(set, 'tables', deaths)])]
    })
  const points: readonly Point[] = [...ofTransactions, ...ofCommit]
  return [
    ...points.map((name, at): Case => {
      const followers = leaves[name]?.map((each) => ({ name: each, visit: 1 })) ?? []
      const follower = followers[(index + at) % followers.length]
      const deaths = [{ name, visit: 1 }, ...(follower === undefined ? [] : [follower]), { name, visit: 3 }]
      return caseOf(set, spread[(index + at) % spread.length] as ModeName, deaths)
    }),
    caseOf(set, 'single', [
      { name: 'transaction.before-forget', visit: 1 },
      { name: 'transaction.before-forget', visit: index % 2 === 0 ? 3 : 1 },
    ]),
  ]
})

/** The mixed combination reaches every point with a branch in MariaDB, so MariaDB alone needs only the crashes in recovery. */
const cases = allCases.filter(({ set, deaths }) => set !== 'all in MariaDB' || deaths.some(({ name }) => name.startsWith('recovery.')))

function caseOf(set: SetName, mode: ModeName, deaths: readonly CrashPlace[]): Case {
  return { title: `${set}: ${deaths.map(({ name, visit }) => `${name}:${visit}`).join(', ')} (${mode})`, set, mode, deaths }
}

describe.skipIf(serversMissing !== null)(`databases on servers${serversMissing === null ? '' : ` (${serversMissing})`}`, () => {
  let servers: Servers
  beforeAll(async () => {
    servers = await startServers()
  })
  afterAll(() => stopServers(servers))

  describe('a process killed at a crash point leaves no command lost, duplicated, partially applied or in doubt', () => {
    for (const { title, set, mode, deaths } of cases) {
      test(title, async ({ onTestFinished }) => {
        const places = await newPlaces(servers, sets[set])
        const processes = deaths.map((crashAt) => ({ crashAt }))
        assertInvariants(
          await runScenario({ dataDir: temporaryFolder(onTestFinished), places, seed: deaths.length, ...modes[mode], processes }),
        )
      })
    }
  })

  test('the cases include every crash point of transactions and recovery', () => {
    const points = cases.flatMap(({ deaths }) => deaths.map(({ name }) => name))
    expect(points).toEqual(expect.arrayContaining([...transactionCrashPointNames]))
  })
})
