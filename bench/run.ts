/**
 * The command line of the benchmarks. It prints the tables of each group when the group ends, in the Markdown of the
 * benchmarks page. Progress and errors go to standard error. A group that fails does not stop the later groups.
 *
 * The exit code is 1 if a group has failed, and 2 if the arguments are invalid.
 */
import { execFileSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'
import os from 'node:os'
import { inspect, parseArgs } from 'node:util'
import { type Bench, roundsOf, runGroup, type Table } from './harness.ts'

const names = readdirSync(import.meta.dirname).flatMap((file) => /^(.+)\.bench\.ts$/.exec(file)?.[1] ?? [])

const usage = `npm run bench -- NAME [GROUP…] [--quick] [--rounds N] [--seconds N] [--only CONTENDER]

  NAME               ${names.toSorted().join(', ')}
  GROUP              runs only these groups of the benchmark
  --quick            one small round, whose figures mean nothing
  --rounds N         the number of counted rounds
  --seconds N        how long a steady load is measured in each turn
  --only CONTENDER   runs only this contender, for example to profile it
`

function refuse(message: string): never {
  process.stderr.write(`${message}\n\n${usage}`)
  process.exit(2)
}

function readArguments() {
  const text = { type: 'string' } as const
  try {
    return parseArgs({
      allowPositionals: true,
      options: { quick: { type: 'boolean' }, rounds: text, seconds: text, only: text, help: { type: 'boolean', short: 'h' } },
    })
  } catch (error) {
    refuse((error as Error).message)
  }
}

function wholeNumber(flag: string, text: string | undefined): number | undefined {
  if (text === undefined) return undefined
  return /^[1-9]\d{0,2}$/.test(text) ? Number(text) : refuse(`--${flag} must be a whole number from 1 to 999, not '${text}'.`)
}

function commit(): string {
  try {
    const args = ['describe', '--always', '--dirty', '--exclude=*']
    return execFileSync('git', args, { cwd: import.meta.dirname, encoding: 'utf8', stdio: ['ignore', 'pipe', 'ignore'] }).trim()
  } catch {
    return 'unknown'
  }
}

/** Returns the installed version of a competitor, or of one of the repository's own packages. */
function versionOf(library: string): string {
  const competitor = new URL(`./node_modules/${library}/package.json`, import.meta.url)
  const file = existsSync(competitor) ? competitor : new URL(`../node_modules/${library}/package.json`, import.meta.url)
  return (JSON.parse(readFileSync(file, 'utf8')) as { readonly version: string }).version
}

function markdownOf([header = [], ...rows]: Table): string {
  const line = (cells: readonly string[]): string => `|${cells.map((cell) => (cell === '' ? ' |' : ` ${cell} |`)).join('')}`
  return [line(header), `|${'---|'.repeat(header.length)}`, ...rows.map(line)].join('\n')
}

const print = (text: string): Promise<unknown> => new Promise((resolve) => process.stdout.write(`${text}\n\n`, resolve))

const { values, positionals } = readArguments()
if (values.help) {
  await print(usage.trimEnd())
  process.exit(0)
}
const [name = refuse('Name a benchmark.'), ...wanted] = positionals
if (!names.includes(name)) refuse(`There is no benchmark '${name}'.`)
const options = {
  quick: values.quick,
  rounds: wholeNumber('rounds', values.rounds),
  seconds: wholeNumber('seconds', values.seconds),
  only: values.only,
  progress: (line: string) => void process.stderr.write(`${line}\n`),
}
const { libraries, groups } = ((await import(`./${name}.bench.ts`)) as { readonly default: Bench }).default
for (const each of wanted)
  if (!Object.hasOwn(groups, each)) refuse(`${name} has no group '${each}', only ${Object.keys(groups).join(', ')}.`)

const machine = `${os.availableParallelism()} × ${os.cpus()[0]?.model.trim()}`
const versions = [`Node ${process.version}`, ...libraries.map((library) => `${library} ${versionOf(library)}`)]
await print(`${name}: commit ${commit()}, ${machine}, ${versions.join(', ')}`)
if (options.quick) await print('This is a quick run, so its figures mean nothing.')

// The first signal closes the servers. A second signal ends the process at once.
const interrupted = new AbortController()
for (const signal of ['SIGINT', 'SIGTERM']) process.once(signal, () => interrupted.abort(new Error('The run was interrupted.')))
// An error in a callback fails only the group that is running.
let crashed = new AbortController()
process.on('uncaughtException', (error) => crashed.abort(error))

const failed: string[] = []
for (const [groupName, target] of Object.entries(groups)) {
  if (interrupted.signal.aborted || (wanted.length > 0 && !wanted.includes(groupName))) continue
  crashed = new AbortController()
  const startedAt = performance.now()
  try {
    const tables = await runGroup(target, { ...options, signal: AbortSignal.any([interrupted.signal, crashed.signal]) })
    const seconds = Math.round((performance.now() - startedAt) / 1_000)
    await print([`${name} ${groupName}: rounds ${roundsOf(target, options)}, seconds ${seconds}`, ...tables.map(markdownOf)].join('\n\n'))
  } catch (error) {
    failed.push(groupName)
    process.stderr.write(`${inspect(error)}\n`)
    await print(`${name} ${groupName}: FAILED`)
  }
}
process.exit(failed.length > 0 || interrupted.signal.aborted ? 1 : 0)
