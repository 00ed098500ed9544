/**
 * Defines the jobs of `npm run test:all`. Together, the jobs cover every test file, every deliberately injected bug of
 * the simulation, and every newer engine version.
 */
import { readdirSync } from 'node:fs'
import path from 'node:path'
import { newerEngines } from '../newer-engine-table.ts'
import type { Job } from './run.ts'

const vitest = ['node_modules/vitest/vitest.mjs', 'run']
const simulatedHistories = 250

export function allJobs(root: string): Job[] {
  const longFiles = ['bench', 'examples', 'scripts', 'src', 'test'].flatMap((folder) => longFilesIn(root, folder))
  return [
    { name: 'short tests', args: () => vitest },
    { name: 'simulation: planted faults', args: () => ['scripts/simulate.mjs', 'planted'] },
    { name: 'simulation: new seeds', args: (seed) => ['scripts/simulate.mjs', '--seed', seed, '--seeds', String(simulatedHistories)] },
    { name: 'simulation: partitions', args: (seed) => ['scripts/simulate.mjs', '--seed', seed, '--seeds', '50', '--partitions', '4'] },
    ...Object.keys(newerEngines).map((engine) => ({
      name: `newer engine: ${engine}`,
      args: () => ['--import', 'jiti/register', 'scripts/newer-engines.ts', engine],
    })),
    ...longFiles.toSorted().map((file) => ({
      name: file,
      args: () => (file.startsWith('test/kafka/') ? ['--import', 'jiti/register', 'scripts/kafka.ts', file] : [...vitest, file]),
    })),
  ]
}

/** Returns shard `index` of `count`, where the first shard is 1. Neighbouring jobs are often equally slow, so they go to different shards. */
export function shardOf<T>(jobs: readonly T[], index: number, count: number): T[] {
  return jobs.filter((_, position) => position % count === index - 1)
}

function longFilesIn(root: string, folder: string): string[] {
  return readdirSync(path.join(root, folder), { withFileTypes: true }).flatMap((entry) => {
    const name = `${folder}/${entry.name}`
    if (entry.isDirectory()) return entry.name === 'node_modules' ? [] : longFilesIn(root, name)
    return name.endsWith('.long.test.ts') ? [name] : []
  })
}
