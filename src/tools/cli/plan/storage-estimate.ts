/**
 * Computes the disk space and memory that a command rate needs with home in SQLite or PostgreSQL (see
 * `models/outcome-storage-costs.ts`), and the options to set for that rate.
 */
import { limitTable } from '../../../app/options.ts'
import {
  type HomeKind,
  homeKinds,
  outcomesMaxFor,
  outcomesWarnShare,
  type Capacity,
  capacityFor,
} from '../../../operate/models/outcome-storage-costs.ts'
import { formatBytes, formatCount, formatDuration, formatPeriod } from '../../../std/text/format.ts'
import { formatTable, type Terminal } from '../shell/terminal.ts'

const optionNames = ['outcomesMax', 'outcomeRetentionMs', 'resultBytesMax'] as const

interface HomePlan extends Capacity {
  /** The app options that must be set because their defaults do not fit the planned workload. */
  readonly options: { readonly [Name in (typeof optionNames)[number]]?: number }
}

export interface StoragePlan extends Readonly<Record<HomeKind, HomePlan>> {
  readonly retentionMs: number
  readonly resultBytes: number
}

export function computeStoragePlan(perSecond: number, retentionMs: number, resultBytes: number): StoragePlan {
  const planFor = (home: HomeKind): HomePlan => {
    const capacity = capacityFor({ home, perSecond, retentionMs, resultBytes })
    const options = {
      ...(capacity.outcomes >= limitTable.outcomesMax.default * outcomesWarnShare && { outcomesMax: outcomesMaxFor(capacity.outcomes) }),
      ...(retentionMs !== limitTable.outcomeRetentionMs.default && { outcomeRetentionMs: retentionMs }),
      ...(resultBytes > limitTable.resultBytesMax.default && { resultBytesMax: resultBytes }),
    }
    return { ...capacity, options }
  }
  return { retentionMs, resultBytes, sqlite: planFor('sqlite'), postgres: planFor('postgres') }
}

export const homeTitles: Readonly<Record<HomeKind, string>> = { sqlite: 'SQLite', postgres: 'PostgreSQL' }

/** The documentation shows these rows too. `cell` returns null if the row does not apply to that kind of home. */
export const storageRows: readonly (readonly [title: string, cell: (plan: HomePlan) => string | null])[] = [
  ['stored outcomes', ({ outcomes }) => formatCount(outcomes)],
  ['disk', ({ diskBytes }) => formatBytes(diskBytes)],
  ['memory per node', ({ memoryBytes }) => formatBytes(memoryBytes)],
  ['memory at startup', ({ startMemoryBytes }) => formatBytes(startMemoryBytes)],
  ['time to load the ids', ({ startMs }) => (startMs < 1_000 ? 'under 1 s' : formatDuration(startMs))],
  ['WAL per second', ({ server }) => server && formatBytes(server.walBytesPerSecond)],
  ['WAL per day', ({ server }) => server && formatBytes(server.walBytesPerDay)],
  ['max_wal_size', ({ server }) => server && `${server.maxWalBytes / 1024 ** 3}GB`],
  ['server cache', ({ server }) => server && formatBytes(server.cacheBytes)],
]

export function printStoragePlan(terminal: Terminal, plan: StoragePlan): void {
  const homes = homeKinds.map((home) => plan[home])
  const options = optionNames.filter((name) => homes.some((home) => name in home.options))
  const rows = [
    ['with a home in', ...homeKinds.map((home) => homeTitles[home])],
    ...storageRows.map(([title, cell]) => [title, ...homes.map((home) => cell(home) ?? '–')]),
    ...options.map((name) => [terminal.style('bold', `set ${name}`), ...homes.map((home) => String(home.options[name] ?? 'default'))]),
  ]
  terminal.print(
    `  At this rate all day, with outcomes kept for ${formatPeriod(plan.retentionMs)} and results of ${formatBytes(plan.resultBytes)}:`,
  )
  terminal.print()
  for (const line of formatTable(rows, ['left', 'right', 'right'])) terminal.print(line)
  terminal.print()
  if (options.length === 0) terminal.print('  The default options sustain this rate.')
  terminal.print("  The app's own rows and their WAL are not included. On SQLite, startup waits")
  terminal.print('  until the ids are loaded. On PostgreSQL, commands run meanwhile, but slowly.')
  terminal.print("  The server's cache holds the newest part of the outcome index.")
}
