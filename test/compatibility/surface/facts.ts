/**
 * What a build offers beside its types: commands, flags, routes, options, errors, metrics, tables. One line a thing:
 *
 *   flag --port of headrace start: {"value":"needed","min":0,"max":65535}
 */
import { execFile } from 'node:child_process'
import { mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { isDeepStrictEqual, promisify } from 'node:util'

export type Facts = Readonly<Record<string, Readonly<Record<string, unknown>>>>

const probeMsMax = 150_000

/** With the urls of two empty databases, PostgreSQL and MySQL, the tables on servers; without them all else. */
export async function factsOf(folder: string, ...urls: [] | [string, string]): Promise<Facts> {
  const cwd = mkdtempSync(join(tmpdir(), 'headrace-surface-'))
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith('HEADRACE_')))
  try {
    const words = [join(import.meta.dirname, 'probe.mjs'), resolve(folder), ...urls]
    await promisify(execFile)(process.execPath, words, { cwd, env, timeout: probeMsMax, killSignal: 'SIGKILL' })
    return JSON.parse(readFileSync(join(cwd, 'facts.json'), 'utf8')) as Facts
  } finally {
    rmSync(cwd, { recursive: true, force: true })
  }
}

export const factsText = (facts: Facts): string =>
  Object.keys(facts)
    .sort()
    .map((subject) => `${subject}: ${JSON.stringify(facts[subject])}\n`)
    .join('')

export const factsIn = (text: string): Facts =>
  Object.fromEntries(
    [...text.matchAll(/^(.+?): (\{.*\})$/gm)].map(([, subject, properties]) => [subject, JSON.parse(properties as string)]),
  )

const difference = (some: unknown, others: unknown): string[] =>
  ((some ?? []) as string[]).filter((each) => !((others ?? []) as string[]).includes(each))

/** How one property of a thing has become worse for its users. */
function losses(property: string, was: unknown, is: unknown): string[] {
  const changed = [`${property} was ${JSON.stringify(was) ?? 'none'}, is ${JSON.stringify(is) ?? 'none'}`]
  if (property === 'needs') return difference(is, was).map((each) => `needs ${each} now`)
  // A bound that is not there allows everything.
  if (/^(?:min|.+Min)$/.test(property)) return Number(is ?? -Infinity) > Number(was ?? -Infinity) ? changed : []
  if (/^(?:max|.+Max)$/.test(property)) return Number(is ?? Infinity) < Number(was ?? Infinity) ? changed : []
  if (property === 'choices' && (was === undefined || is === undefined)) return is === undefined ? [] : changed
  if (property === 'value' && is === 'optional') return []
  // An old name of an option has the default of the new one.
  if (was === undefined || (property === 'default' && is === undefined && typeof was === 'number')) return []
  if (property !== 'default' && Array.isArray(was)) return difference(was, is).map((each) => `${property} lack ${each}`)
  return isDeepStrictEqual(was, is) ? [] : changed
}

/** One sentence for each break, which begins with the name of the thing. What belongs to a missing command is not named again. */
export function factBreaks(released: Facts, today: Facts): string[] {
  return Object.entries(released).flatMap(([subject, was]) => {
    const is = today[subject]
    const command = subject.replace(/^(?:flag|argument) \S+ of /, 'command ')
    if (is === undefined) return command !== subject && command in released && !(command in today) ? [] : [`${subject}: is missing`]
    return Object.keys({ ...was, ...is }).flatMap((property) =>
      losses(property, was[property], is[property]).map((loss) => `${subject}: ${loss}`),
    )
  })
}
