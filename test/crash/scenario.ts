/**
 * A story: a process that dies, others that follow it, and a verdict.
 *
 * Every process but the last has a way to die. Whatever was not answered is
 * sent again to the next one; the last one answers all and stops gently.
 */
import { createRandom } from '../../src/std/random.ts'
import { Load, type LoadShape, type Refusals } from './load.ts'
import { AppProcess, type CrashPlace, type ProcessExit, type ProcessOptions } from './process.ts'
import { epochOf } from './home.ts'
import { findViolations, findLostCommands } from './invariants.ts'
import type { Places } from './world.ts'

export interface ProcessPlan {
  /** Where it dies; without, it lives until `killAfterMs`, or until everything is answered. */
  readonly crashAt?: CrashPlace
  /** Killed so many milliseconds after its start, if it lives so long. */
  readonly killAfterMs?: number
  /** Killed once so many more commands are acknowledged than before it, if it comes so far. */
  readonly killAtAcknowledged?: number
  /** What kills it then; by default SIGKILL alone. */
  readonly killer?: (process: AppProcess) => Promise<void>
  /** It may end without ever coming to `crashAt`. */
  readonly maySurvive?: boolean
  /** What befalls its databases while it works; it must hold again when this resolves. */
  readonly injectFaults?: (process: AppProcess, load: Load) => Promise<void>
  /** What befalls the data directory once the process has ended. */
  readonly afterwards?: (dataDir: string) => void
}

export interface Scenario {
  readonly dataDir: string
  /** Databases on servers. Default: none. */
  readonly places?: Places
  /** As `ProcessOptions` takes it. */
  readonly queue?: ProcessOptions['queue']
  readonly seed: number
  readonly shape: LoadShape
  readonly processes: readonly ProcessPlan[]
  readonly limits?: Readonly<Record<string, number>>
  readonly dist?: string
  readonly refusals?: Refusals
}

export interface ScenarioResult {
  /** Promises that were broken, by invariant; empty when all is well. */
  readonly broken: readonly string[]
  readonly load: Load
  readonly ends: readonly ProcessExit[]
}

/** Tells the story. Throws when a process did not die where it was to die: then nothing was tested. */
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
      // What a server holds is not looked into; a file of the data directory is.
      if (scenario.queue === undefined || scenario.queue.url.startsWith(scenario.dataDir))
        broken.push(...(await findLostCommands(scenario.dataDir, load.sent, scenario.places)))
      const next = await epochOf(scenario.dataDir, scenario.places)
      // Only a gentle stop proves that the start came so far: one that has lost its disk ends by itself, too.
      if (next < epoch || (next === epoch && end.code === 0))
        broken.push(`4 only the owner commits: the epoch was ${epoch}, and after another start it is ${next}`)
      epoch = next
    } finally {
      await process.kill()
    }
  }
  return { broken: [...broken, ...load.broken, ...(await findViolations(scenario.dataDir, load.sent, scenario.places))], load, ends }
}

/** How the process ended; a text when it refused to start. */
async function runProcess(scenario: Scenario, plan: ProcessPlan, process: AppProcess, load: Load): Promise<ProcessExit | string> {
  let killed: Promise<unknown> | undefined
  const kill = async (): Promise<unknown> => plan.killer?.(process) ?? process.kill()
  /** What kills it may take its disk first: then it may end by itself, in any way. */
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

/** Throws with every promise that was broken, the first ones in full. */
export function assertInvariants({ broken }: ScenarioResult): void {
  if (broken.length > 0) throw new Error(`${broken.length} findings:\n${broken.slice(0, 12).join('\n')}`)
}
