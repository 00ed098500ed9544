/**
 * Runs histories (simulation runs, one per seed) one after the other. Shrinks each history that violates a rule, and
 * prints the command that reproduces it. Sends the statistics of each history to the parent process.
 *
 * The only argument is a JSON array of runs. A run is a list of the options of `npm run simulate`.
 */
import './files/driver.ts'
import { installSimulatedGlobals } from './globals.ts'
import type { Tally } from './tally.ts'

// Headrace imports these modules lazily. They must be loaded before time is simulated.
for (const module of [
  'pg',
  '../../dist/home/postgres/cluster.js',
  '../../dist/home/postgres/start.js',
  '../../dist/home/postgres/find-home.js',
  '../../dist/partitions/agent.js',
  '../../dist/partitions/server-membership.js',
])
  await import(module)
// The process that reads the output may close the pipe early, as `head` does.
process.stdout.on('error', () => process.exit(2))
process.on('disconnect', () => process.exit(2))
const runs: string[][] = JSON.parse(process.argv[2] as string)
if (!runs.flat().includes('--tell')) Error.stackTraceLimit = 0
installSimulatedGlobals()
const { history } = await import('./history.ts')
const { parseOptions } = await import('./options.ts')
const { shrink } = await import('./shrink.ts')
const { formatLogLine, wrapped } = await import('./text.ts')
type History = Awaited<ReturnType<typeof history>>

const print = (text: string): void => void process.stdout.write(`${text}\n`)

/** Returns the whole report of a violation as one string, so that it is not interleaved with the output of parallel processes. */
async function explainViolation(options: Parameters<typeof history>[0], failing: History, shrinkAttempts: number): Promise<string> {
  const { seed, delaySeed, partitioning, nodes } = options
  const [first] = failing.violations
  const violation = wrapped(
    `Seed ${seed} violates '${first?.rule}' after ${((first?.atMs ?? 0) / 1_000).toFixed(1)} s: ${first?.message.replaceAll(/\s+/g, ' ')}`,
  )
  if (shrinkAttempts === 0) return violation
  const shrunk = await shrink({ ...options, onLog: null }, failing, shrinkAttempts)
  const { only, seconds } = shrunk.options
  const lines: string[] = []
  await history({ ...shrunk.options, onLog: (atMs, line) => (line.includes(' SQL ') ? undefined : lines.push(formatLogLine(atMs, line))) })
  const databases = options.databases === undefined ? [] : [`--databases ${options.databases.join(',')}`]
  const componentFlags = options.components === undefined ? [] : [`--beside ${options.components.join(',')}`]
  const replayFlags = [
    `--seed ${seed}`,
    ...(options.lasting === true ? ['--lasting'] : []),
    ...(options.hasMaxDrift === true ? ['--drift'] : []),
    ...databases,
    ...componentFlags,
    ...(partitioning === undefined ? [] : [`--partitions ${partitioning.count}`]),
    ...(partitioning?.hasShards ? ['--shards'] : []),
    ...(nodes === undefined ? [] : [`--nodes ${nodes}`]),
    ...(options.faults === undefined ? [] : [`--faults ${options.faults.join(',')}`]),
    ...(delaySeed ? [`--luck ${delaySeed}`] : []),
    ...(seconds === 60 ? [] : [`--seconds ${seconds}`]),
  ]
  return [
    violation,
    `\nOf ${failing.executed.length} faults and requests, ${shrunk.history.executed.length} are enough:\n`,
    ...lines,
    `\nAgain, with each statement:\nnpm run simulate -- ${replayFlags.join(' ')} --sql --only ${[...(only ?? [])].join(',')}\n`,
  ].join('\n')
}

let cpuBeforeMs = 0
/** Returns the CPU time used since the previous call, in milliseconds. */
function cpuMs(): number {
  const { user, system } = process.cpuUsage()
  const before = cpuBeforeMs
  cpuBeforeMs = (user + system) / 1_000
  return cpuBeforeMs - before
}

/** Returns the number of histories that violate a rule. */
async function run(args: readonly string[]): Promise<number> {
  const runOptions = parseOptions(args)
  if (runOptions === null) throw new Error('run.ts says how to use it.')
  const { seconds, delaySeed, hasMaxDrift, only, faults, lasting, databases, components, partitioning, nodes } = runOptions
  const onLog = runOptions.verbose
    ? (atMs: number, line: string) => (runOptions.sql || !line.includes(' SQL ') ? print(formatLogLine(atMs, line)) : undefined)
    : null
  const endsAt = performance.now() + runOptions.minutes * 60_000
  let violated = 0
  for (let n = 0; n < runOptions.seeds && performance.now() < endsAt; n++) {
    const options = {
      seed: runOptions.firstSeed + n * runOptions.seedStep,
      seconds,
      delaySeed,
      hasMaxDrift,
      only,
      onLog,
      partitioning,
      nodes,
      ...(faults === undefined ? {} : { faults }),
      ...(lasting ? { lasting } : {}),
      ...(databases === undefined ? {} : { databases }),
      ...(components === undefined ? {} : { components }),
    }
    const result = await history(options)
    const { virtualMs, commands } = result
    if (runOptions.seeds * runOptions.seedStep === 1) print(`Seed ${options.seed}: ${commands} commands, history ${result.digest}`)
    const isViolated = result.violations.length > 0
    if (isViolated) {
      violated += 1
      print(await explainViolation(options, result, runOptions.verbose ? 0 : runOptions.shrinkAttempts))
    }
    const tally: Tally = { histories: 1, violated: Number(isViolated), virtualMs, commands, cpuMs: cpuMs() }
    await new Promise((resolve) => process.send?.(tally, resolve))
    if (violated > 0 && runOptions.stopAtFirst) break
  }
  return violated
}

let violated = 0
for (const args of runs) violated += await run(args)
process.exit(violated > 0 ? 1 : 0)
