/** Chooses the seed of a test run, so that one commit always runs the same tests. */
import { spawnSync } from 'node:child_process'

const seedMax = 2 ** 31 - 1

/** Returns HEADRACE_SEED if it is set, and otherwise a number from the commit's hash. Outside a git repository, returns 1. */
export function seedOfRun(folder: string, given = process.env['HEADRACE_SEED']): number {
  if (given !== undefined && given !== '') {
    if (/^\d+$/.test(given) && Number(given) <= seedMax) return Number(given)
    throw new Error(`HEADRACE_SEED must be a whole number from 0 to ${seedMax}, but is "${given}".`)
  }
  const { status, stdout } = spawnSync('git', ['rev-parse', 'HEAD'], { cwd: folder, encoding: 'utf8' })
  return status === 0 ? Number.parseInt(stdout.slice(0, 7), 16) : 1
}
