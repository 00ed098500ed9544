/**
 * Runs a crash scenario: starts a sequence of processes on the same data, and then checks the invariants.
 *
 * Every process except the last has a plan that specifies how it dies. Commands without an outcome are resent to the
 * next process. The last process completes all commands and shuts down gracefully.
 */
import { createRandom } from '../../src/std/random.ts'
import { Load, type LoadShape, type Refusals } from './load.ts'
import { AppProcess, type CrashPlace, type ProcessExit, type ProcessOptions } from './process.ts'
import { epochOf } from './home.ts'
import { findViolations, findLostCommands } from './invariants.ts'
import type { Places } from './world.ts'

export interface ProcessPlan {
  /** The crash point at which the process dies. If omitted, the process runs until `killAfterMs`, or until all commands have an outcome. */
  readonly crashAt?: CrashPlace
  /** Kills the process this many milliseconds after its start, if it is still running. */
  readonly killAfterMs?: number
  /** Kills the process once this many additional commands have been acknowledged since its start, if it gets that far. */
  readonly killAtAcknowledged?: number
  /** The function that kills the process. The default only sends SIGKILL. */
  readonly killer?: (process: AppProcess) => Promise<void>
  /** True if the process is allowed to exit without reaching `crashAt`. */
  readonly maySurvive?: boolean
  /** Injects faults into the databases while the process is under load. The databases must be available again when the promise resolves. */
  readonly injectFaults?: (process: AppProcess, load: Load) => Promise<void>
  /** Called after the process has exited, to modify or restore the data directory. */
  readonly afterwards?: (dataDir: string) => void
}

export interface Scenario {
  readonly dataDir: string
  /** The URLs of the databases that are on servers. By default, all databases are SQLite files. */
  readonly places?: Places
  /** The queue that commands pass through. See `ProcessOptions`. */
  readonly queue?: ProcessOptions['queue']
  readonly seed: number
  readonly shape: LoadShape
  readonly processes: readonly ProcessPlan[]
  readonly limits?: Readonly<Record<string, number>>
  readonly dist?: string
  readonly refusals?: Refusals
}

export interface ScenarioResult {
  /** The invariant violations, each starting with the number of its invariant. Empty if all invariants held. */
  readonly broken: readonly string[]
  readonly load: Load
  readonly ends: readonly ProcessExit[]
}

/** Runs the scenario. Throws if a process did not die at its planned crash point, because the scenario then tested nothing. */
export async function runScenario(scenario: Scenario): Promise<ScenarioResult> {
  const load = new Load(createRandom(scenario.seed), scenario.shape, scenario.refusals)
  const broken: string[] = []
  const ends: ProcessExit[] = []
  let epoch = 0
  for (const plan of [...scenario.processes, {}] as readonly ProcessPlan[]) {
    const process = new AppProcess({ ...scenario, ...plan })
    try {
      const end = await runProcess(scenario, plan, process, load)
      if (typeof end === 'string') return { broken: [end, ...broken, ...load.broken], load, ends }
      ends.push(end)
      plan.afterwards?.(scenario.dataDir)
      // Skip the check for lost commands if the queue is on a server. The check can inspect only a queue file in the data directory.
      if (scenario.queue === undefined || scenario.queue.url.startsWith(scenario.dataDir))
        broken.push(...(await findLostCommands(scenario.dataDir, load.sent, scenario.places)))
      const next = await epochOf(scenario.dataDir, scenario.places)
      // Require a higher epoch only after a graceful shutdown, which proves that the startup completed. A process that has lost
      // its disk also exits by itself, but may not have raised the epoch.
      if (next < epoch || (next === epoch && end.code === 0))
        broken.push(`4 only the owner commits: the epoch was ${epoch}, and after another start it is ${next}`)
      epoch = next
    } finally {
      await process.kill()
    }
  }
  return { broken: [...broken, ...load.broken, ...(await findViolations(scenario.dataDir, load.sent, scenario.places))], load, ends }
}

/** Runs one process of the scenario and returns its exit status. Returns a violation message instead if the startup was refused. */
async function runProcess(scenario: Scenario, plan: ProcessPlan, process: AppProcess, load: Load): Promise<ProcessExit | string> {
  let killed: Promise<unknown> | undefined
  const kill = async (): Promise<unknown> => plan.killer?.(process) ?? process.kill()
  /**
   * True once a custom `killer` has been called. Such a function may cut the disk's power first, so the process may
   * exit by itself with any status.
   */
  const isKilled = (): boolean => plan.killer !== undefined && killed !== undefined
  const killing =
    plan.killAfterMs === undefined
      ? undefined
      : setTimeout(() => {
          killed = kill()
        }, plan.killAfterMs)
  if (plan.killAtAcknowledged !== undefined) {
    const enough = load.acknowledged + plan.killAtAcknowledged
    process
      .until(() => load.acknowledged >= enough)
      .then(
        () => {
          killed = kill()
        },
        () => undefined,
      )
  }
  try {
    const started = await process.started
    if (started !== 'ready' && 'refused' in started && !isKilled())
      return `2 once, all or none: the node does not start again: ${started.refused}: ${started.message}`
    if (started === 'ready') {
      try {
        await Promise.all([load.drive(process), plan.injectFaults?.(process, load)])
        await load.finish(process, scenario.dataDir)
        if (process.exit === null) await process.stop()
      } catch (error) {
        if (!isKilled()) throw error
        await killed
      }
    }
    const end = await process.ended
    if (isKilled()) return end
    const mustDie = plan.crashAt !== undefined && plan.maySurvive !== true
    if (mustDie && end.signal !== 'SIGKILL')
      throw new Error(
        `The process was to die at ${plan.crashAt?.name}:${plan.crashAt?.visit}, and ended with ${JSON.stringify(end)}. ${process.stderr}`,
      )
    if (!mustDie && end.signal !== 'SIGKILL' && end.code !== 0)
      throw new Error(`The process was to stop gently, and ended with ${JSON.stringify(end)}. ${process.stderr}`)
    return end
  } finally {
    clearTimeout(killing)
    await killed
  }
}

/** Throws if any invariant was violated. The message has the number of violations, and lists the first 12. */
export function assertInvariants({ broken }: ScenarioResult): void {
  if (broken.length > 0) throw new Error(`${broken.length} findings:\n${broken.slice(0, 12).join('\n')}`)
}
