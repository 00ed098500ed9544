/**
 * Runs histories one after the other, shrinks those with a violation, and says how
 * to run them again. What they came to goes to the process that began this one.
 */
import './files/driver.ts'
import { takeOver } from './globals.ts'
import type { Tally } from './tally.ts'

// What the code loads only when it needs it must be there before time is simulated.
for (const module of ['pg', '../../dist/home/postgres/cluster.js', '../../dist/home/postgres/start.js']) await import(module)
// Whoever reads may stop to, as `head` does.
process.stdout.on('error', () => process.exit(2))
process.on('disconnect', () => process.exit(2))
if (!process.argv.includes('--tell')) Error.stackTraceLimit = 0
takeOver()
const { history } = await import('./history.ts')
const { readCall } = await import('./options.ts')
const { shrink } = await import('./shrink.ts')
const { told, wrapped } = await import('./text.ts')
type History = Awaited<ReturnType<typeof history>>

const say = (text: string): void => void process.stdout.write(`${text}\n`)

/** In one text, since others may run beside this process, and say something too. */
async function explained(options: Parameters<typeof history>[0], found: History, tries: number): Promise<string> {
  const { seed, luck } = options
  const [first] = found.violations
  const violation = wrapped(
    `Seed ${seed} violates '${first?.rule}' after ${((first?.atMs ?? 0) / 1_000).toFixed(1)} s: ${first?.what.replaceAll(/\s+/g, ' ')}`,
  )
  if (tries === 0) return violation
  const short = await shrink({ ...options, tell: null }, found, tries)
  const { only, seconds } = short.options
  const lines: string[] = []
  await history({ ...short.options, tell: (atMs, line) => (line.includes(' SQL ') ? undefined : lines.push(told(atMs, line))) })
  const databases = options.databases === undefined ? [] : [`--databases ${options.databases.join(',')}`]
  const beside = options.beside === undefined ? [] : [`--beside ${options.beside.join(',')}`]
  const again = [
    `--seed ${seed}`,
    ...(options.lasting === true ? ['--lasting'] : []),
    ...databases,
    ...beside,
    ...(luck ? [`--luck ${luck}`] : []),
    ...(seconds === 60 ? [] : [`--seconds ${seconds}`]),
  ]
  return [
    violation,
    `\nOf ${found.happened.length} faults and requests, ${short.history.happened.length} are enough:\n`,
    ...lines,
    `\nAgain, with each statement:\nnpm run simulate -- ${again.join(' ')} --sql --only ${[...(only ?? [])].join(',')}\n`,
  ].join('\n')
}

let cpuBeforeMs = 0
/** Since it was asked last, in milliseconds. */
function cpuMs(): number {
  const { user, system } = process.cpuUsage()
  const before = cpuBeforeMs
  cpuBeforeMs = (user + system) / 1_000
  return cpuBeforeMs - before
}

const call = readCall(process.argv.slice(2))
if (call === null) throw new Error('run.ts says how to use it.')
const { seconds, luck, only, faults, lasting, databases, beside } = call
const tell = call.tell ? (atMs: number, line: string) => (call.sql || !line.includes(' SQL ') ? say(told(atMs, line)) : undefined) : null
const endsAt = performance.now() + call.minutes * 60_000
let violated = 0
for (let n = 0; n < call.seeds && performance.now() < endsAt; n++) {
  const options = {
    seed: call.first + n * call.every,
    seconds,
    luck,
    only,
    tell,
    ...(faults === undefined ? {} : { faults }),
    ...(lasting ? { lasting } : {}),
    ...(databases === undefined ? {} : { databases }),
    ...(beside === undefined ? {} : { beside }),
  }
  const made = await history(options)
  const { virtualMs, commands } = made
  if (call.seeds * call.every === 1) say(`Seed ${options.seed}: ${commands} commands, history ${made.digest}`)
  const isViolated = made.violations.length > 0
  if (isViolated) {
    violated += 1
    say(await explained(options, made, call.tell ? 0 : call.tries))
  }
  const tally: Tally = { histories: 1, violated: Number(isViolated), virtualMs, commands, cpuMs: cpuMs() }
  await new Promise((resolve) => process.send?.(tally, resolve))
  if (violated > 0 && call.untilFirst) break
}
process.exit(violated > 0 ? 1 : 0)
