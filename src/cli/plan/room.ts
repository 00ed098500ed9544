/** The room that a rate needs on each kind of home (`models/room.ts`), and the options to set for it. */
import { limitTable } from '../../app/options.ts'
import { type HomeKind, homeKinds, outcomesMaxFor, outcomesWarnShare, type Room, roomFor } from '../../models/room.ts'
import { bytes, count, counted, duration, table, type Terminal } from '../terminal.ts'

const optionNames = ['outcomesMax', 'outcomeRetentionMs', 'resultBytesMax'] as const

interface HomePlan extends Room {
  /** Those whose defaults do not do. */
  readonly options: { readonly [Name in (typeof optionNames)[number]]?: number }
}

export interface RoomPlan extends Readonly<Record<HomeKind, HomePlan>> {
  readonly retentionMs: number
  readonly resultBytes: number
}

export function roomPlanOf(perSecond: number, retentionMs: number, resultBytes: number): RoomPlan {
  const of = (home: HomeKind): HomePlan => {
    const room = roomFor({ home, perSecond, retentionMs, resultBytes })
    const options = {
      ...(room.outcomes >= limitTable.outcomesMax.default * outcomesWarnShare && { outcomesMax: outcomesMaxFor(room.outcomes) }),
      ...(retentionMs !== limitTable.outcomeRetentionMs.default && { outcomeRetentionMs: retentionMs }),
      ...(resultBytes > limitTable.resultBytesMax.default && { resultBytesMax: resultBytes }),
    }
    return { ...room, options }
  }
  return { retentionMs, resultBytes, sqlite: of('sqlite'), postgres: of('postgres') }
}

export const homeTitles: Readonly<Record<HomeKind, string>> = { sqlite: 'SQLite', postgres: 'PostgreSQL' }

/** What is shown of a home, here and in the manual; null where a home has no such thing. */
export const roomRows: readonly (readonly [title: string, cell: (plan: HomePlan) => string | null])[] = [
  ['stored outcomes', ({ outcomes }) => count(outcomes)],
  ['disk', ({ diskBytes }) => bytes(diskBytes)],
  ['memory per node', ({ memoryBytes }) => bytes(memoryBytes)],
  ['memory at startup', ({ startMemoryBytes }) => bytes(startMemoryBytes)],
  ['time to load the ids', ({ startMs }) => (startMs < 1_000 ? 'under 1 s' : duration(startMs))],
  ['WAL per second', ({ server }) => server && bytes(server.walBytesPerSecond)],
  ['WAL per day', ({ server }) => server && bytes(server.walBytesPerDay)],
  ['max_wal_size', ({ server }) => server && `${server.maxWalBytes / 1024 ** 3}GB`],
  ['server cache', ({ server }) => server && bytes(server.cacheBytes)],
]

export function printRoom(terminal: Terminal, plan: RoomPlan): void {
  const homes = homeKinds.map((home) => plan[home])
  const options = optionNames.filter((name) => homes.some((home) => name in home.options))
  const rows = [
    ['with a home in', ...homeKinds.map((home) => homeTitles[home])],
    ...roomRows.map(([title, cell]) => [title, ...homes.map((home) => cell(home) ?? '–')]),
    ...options.map((name) => [terminal.style('bold', `set ${name}`), ...homes.map((home) => String(home.options[name] ?? 'default'))]),
  ]
  terminal.print(
    `  At this rate all day, with outcomes kept for ${lengthText(plan.retentionMs)} and results of ${bytes(plan.resultBytes)}:`,
  )
  terminal.print()
  for (const line of table(rows, ['left', 'right', 'right'])) terminal.print(line)
  terminal.print()
  if (options.length === 0) terminal.print('  The default options sustain this rate.')
  terminal.print("  The app's own rows and their WAL are not included. On SQLite, startup waits")
  terminal.print('  until the ids are loaded. On PostgreSQL, commands run meanwhile, but slowly.')
  terminal.print("  The server's cache holds the newest part of the outcome index.")
}

function lengthText(ms: number): string {
  const units = [
    ['day', 86_400_000],
    ['hour', 3_600_000],
    ['minute', 60_000],
    ['second', 1_000],
  ] as const
  const unit = units.find(([, unitMs]) => ms % unitMs === 0)
  return unit === undefined ? duration(ms) : counted(ms / unit[1], unit[0])
}
