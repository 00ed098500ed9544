/**
 * Kills the process at each crash point between a payment and the sale of its seat, on several kinds of home. The next
 * process must finish the sale. The program is `sell-one-seat.mjs`.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { text } from 'node:stream/consumers'
import { fileURLToPath } from 'node:url'
import { describe, expect, test } from 'vitest'
import type { PerformCrashPointName } from '../../src/std/crash-point.ts'
import { skipSuffix } from '../crash/disk.ts'
import { afterTest } from '../support/apps.ts'
import { everyPair } from '../support/every-pair.ts'
import { type Layout, layoutMissing, layouts, World } from './world.ts'

const program = fileURLToPath(new URL('sell-one-seat.mjs', import.meta.url))

/** Not a crash point in the code: the service kills the process before it responds. */
const duringCall = 'the call'

interface Crash {
  /** What the process is doing when it dies. */
  readonly title: string
  /** Where each process dies, as a value of HEADRACE_CRASH_POINT. */
  readonly points: readonly string[]
  /** The number of calls that the service has received at the last crash, and at the end. */
  readonly calls: readonly [atCrash: number, atEnd: number]
  /** True if `perform` gives up, so that `onPerformFailed` runs in place of `run`. */
  readonly givesUp?: boolean
}

const callsAt = {
  'perform.before-call': [0, 1],
  'perform.after-call': [1, 2],
  'perform.after-result': [1, 1],
  'perform.after-last-failure': [1, 1],
} as const satisfies Record<PerformCrashPointName, unknown>

const performCrashes: readonly Crash[] = [
  ...Object.entries(callsAt).map(([name, calls]) => ({ title: `at ${name}`, points: [name], calls, givesUp: name.endsWith('failure') })),
  { title: 'during the call', points: [duringCall], calls: [1, 2] },
]

/** A crash point in a batch, and the numbers of its visits in the batch of the cause and in the batch of `run`. */
type BatchPoint = readonly [name: string, ofCause: number, ofRun: number]

/** The first batch holds the seat, the second batch is the cause of the charge, and the third batch applies `run`. */
const oncePerBatch = (...names: string[]): BatchPoint[] => names.map((name) => [name, 2, 3])

const ofBatch = oncePerBatch(
  'apply.before-load',
  'apply.before-commit',
  'commit.before-decision',
  'commit.after-decision',
  'acknowledge.before',
)
/** The append of the cause and the commit of the result pass this point too. */
const insideDecision: BatchPoint = ['commit.inside-decision', 3, 5]

const batchPoints: Record<Layout, readonly BatchPoint[]> = {
  'one SQLite file': [...ofBatch, insideDecision],
  'several SQLite files': [...ofBatch, insideDecision, ...oncePerBatch('commit.between-files', 'commit.after-files')],
  'a SQLite file with servers': [
    ...oncePerBatch('transaction.before-prepare', 'transaction.before-decision', 'transaction.after-decision'),
    // A batch passes these points once for each of the two servers.
    ['transaction.between-prepares', 3, 5],
    ['transaction.between-commits', 3, 5],
  ],
  PostgreSQL: ofBatch,
}

const commitCrashes = (layout: Layout): Crash[] => [
  ...batchPoints[layout].flatMap(([name, ofCause, ofRun]): Crash[] => [
    { title: `at ${name} of the cause`, points: [`${name}:${ofCause}`], calls: [0, 1] },
    { title: `at ${name} of run`, points: [`${name}:${ofRun}`], calls: [1, 1] },
    // In a transaction, `onPerformFailed` takes the same steps as `run`.
    ...(name.startsWith('transaction.')
      ? []
      : [{ title: `at ${name} of onPerformFailed`, points: [`${name}:${ofRun}`], calls: [1, 1] as const, givesUp: true }]),
  ]),
  ...['append.before-commit', 'append.after-commit'].flatMap((name): Crash[] => [
    { title: `at ${name} of the cause`, points: [name], calls: [0, 1] },
    // A due follow-up is appended to the waiting commands only after a crash.
    { title: `at ${name} of run`, points: ['perform.after-result', name], calls: [1, 1] },
    { title: `at ${name} of onPerformFailed`, points: ['perform.after-last-failure', name], calls: [1, 1], givesUp: true },
  ]),
]

/** Runs the program, and returns its exit code or the signal that has ended it. */
async function sell(world: World, givesUp: boolean, point = ''): Promise<string> {
  const env = { ...process.env, ...world.environment, HEADRACE_CRASH_POINT: point }
  const child: ChildProcess = spawn(process.execPath, [program, world.dataDir], { env, stdio: ['ignore', 'ignore', 'pipe'] })
  afterTest(() => child.kill('SIGKILL'))
  const exit = once(child, 'exit')
  world.respond = async () => {
    if (point === duringCall && child.kill('SIGKILL')) await exit
    return { paid: true, givesUp }
  }
  const [[code, signal], stderr] = await Promise.all([exit, text(child.stderr as NodeJS.ReadableStream)])
  return signal ?? (code === 0 ? 'finished' : `exit code ${code}: ${stderr}`)
}

const names = Object.keys(layouts) as Layout[]
const casesOf = (crashesOf: (layout: Layout) => readonly Crash[]) =>
  names.flatMap((layout) => crashesOf(layout).map((crash) => ({ layout, ...crash })))

const cases = [
  // A call and its result touch only home, which is a file or PostgreSQL.
  ...casesOf((layout) => (layout === 'one SQLite file' || layout === 'PostgreSQL' ? performCrashes : [])),
  // The dimensions are the layout and the two parts of the title: the crash point, and the command whose batch crashes.
  ...everyPair(casesOf(commitCrashes), ({ layout, title }) => [layout, ...title.split(' of ')]),
]

describe('run is applied once, and the service sees one id, when the process is killed', () => {
  for (const { layout, title, points, calls, givesUp = false } of cases) {
    const missing = layoutMissing(layout)
    test.skipIf(missing !== null)(`${title}, on ${layout}${skipSuffix(missing)}`, async () => {
      const world = await World.create('seats', layout)
      for (const point of points) expect(await sell(world, givesUp, point)).toBe('SIGKILL')
      const callsAtCrash = world.calls.length
      expect(await sell(world, givesUp)).toBe('finished')

      expect([callsAtCrash, world.calls.length]).toEqual(calls)
      const key = world.calls[0]?.key
      for (const call of world.calls) expect(call).toMatchObject({ key, attempt: 1 })
      for (const database of layouts[layout].keys())
        expect(await world.steps(database)).toMatchObject([
          { kind: 'held' },
          { kind: 'paying' },
          { kind: givesUp ? 'unpaid' : 'sold', id: key },
        ])
    })
  }
})
