/** Chooses the seed of a test run, so that one commit always runs the same tests. */
import { spawnSync } from 'node:child_process'

const seedMax = 2 ** 31 - 1

/** Returns HEADRACE_SEED if it is set, and otherwise a number from the commit's hash. Outside a git repository, returns 1. */
export function seedOfRun(folder: string, configuredSeed = process.env['HEADRACE_SEED']): number {
  if (configuredSeed !== undefined && configuredSeed !== '') {
    if (/^\d+$/.test(configuredSeed) && Number(configuredSeed) <= seedMax) return Number(configuredSeed)
    throw new Error(`HEADRACE_SEED must be a whole number from 0 to ${seedMax}, but is "${configuredSeed}".`)
  }
  const { status, stdout } = spawnSync('git', ['rev-parse', 'HEAD'], { cwd: folder, encoding: 'utf8' })
  return status === 0 ? Number.parseInt(stdout.slice(0, 7), 16) : 1
}
