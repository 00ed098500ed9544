/**
 * Collects and compares facts, which describe the public interface of a build apart from its types: commands, flags,
 * routes, options, errors, metrics and tables. Each item is recorded on one line:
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

/**
 * Inspects the public interface of the build in `folder`. Given the URLs of an empty PostgreSQL database and an empty
 * MySQL database, returns only the tables that the build creates there. Without URLs, returns everything else.
 */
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

/**
 * Returns the changes to one property, such as a flag's maximum, that could break users. Returns an empty list if the
 * property is still compatible.
 */
function losses(property: string, was: unknown, is: unknown): string[] {
  const changed = [`${property} was ${JSON.stringify(was) ?? 'none'}, is ${JSON.stringify(is) ?? 'none'}`]
  if (property === 'needs') return difference(is, was).map((each) => `needs ${each} now`)
  // A missing minimum or maximum allows any value.
  if (/^(?:min|.+Min)$/.test(property)) return Number(is ?? -Infinity) > Number(was ?? -Infinity) ? changed : []
  if (/^(?:max|.+Max)$/.test(property)) return Number(is ?? Infinity) < Number(was ?? Infinity) ? changed : []
  if (property === 'choices' && (was === undefined || is === undefined)) return is === undefined ? [] : changed
  if (property === 'value' && is === 'optional') return []
  // A new property is compatible.
  if (was === undefined) return []
  if (property !== 'default' && Array.isArray(was)) return difference(was, is).map((each) => `${property} lack ${each}`)
  return isDeepStrictEqual(was, is) ? [] : changed
}

/**
 * Returns one message per breaking change, starting with the name of the affected item. The flags and arguments of a
 * removed command are not reported separately.
 */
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
