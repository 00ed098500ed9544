import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { filesOf, root } from '../../test/structure/tree.ts'
import { temporaryFolder } from '../../test/support/apps.ts'
import { newerEngines } from '../newer-engine-table.ts'
import { allJobs, shardOf } from './jobs.ts'
import { type Job, runJobs } from './run.ts'

/** Two jobs that record each of their runs. The second job fails until it is repaired. */
function twoJobs() {
  const folder = temporaryFolder()
  const [calls, repaired] = [join(folder, 'calls'), join(folder, 'repaired')]
  const job = (name: string, needs: string): Job => ({
    name,
    args: (seed) => [
      '-e',
      `const [, calls, name, seed, needs] = process.argv
      const { HEADRACE_CASES, HEADRACE_SEED } = process.env
      fs.appendFileSync(calls, [name, HEADRACE_CASES, HEADRACE_SEED, seed].join(' ') + '\\n')
      if (!fs.existsSync(needs)) throw new Error('not ' + 'repaired')`,
      ...[calls, name, seed, needs],
    ],
  })
  const run = async (seed: number, resume: boolean) => {
    writeFileSync(calls, '')
    const lines: string[] = []
    const options = { folder: join(folder, 'run'), seed, resume, jobsAtOnce: 1, print: (line: string) => void lines.push(line) }
    const hasPassed = await runJobs([job('a/sound', folder), job('b/broken', repaired)], options)
    return { hasPassed, calls: readFileSync(calls, 'utf8').split('\n').slice(0, -1), output: lines.join('\n') }
  }
  return { run, repair: () => writeFileSync(repaired, '') }
}

test('a failed job fails the run, and its output is printed and saved to a file', async () => {
  const { hasPassed, output } = await twoJobs().run(7, false)
  expect(hasPassed).toBe(false)
  expect(output).toContain('Error: not repaired')
  expect(output).toMatch(/\n1 passed, 1 failed$/)
  expect(existsSync(/The whole output is in (.+)/.exec(output)?.[1] ?? '')).toBe(true)
})

test('a resumed run repeats only the jobs that have not passed, with the first seed', async () => {
  const { run, repair } = twoJobs()
  expect(await run(7, true)).toMatchObject({ hasPassed: false, calls: ['a/sound all 7 7', 'b/broken all 7 7'] })
  repair()
  expect(await run(8, true)).toMatchObject({ hasPassed: true, calls: ['b/broken all 7 7'] })
  expect(await run(9, false)).toMatchObject({ hasPassed: true, calls: ['a/sound all 9 9', 'b/broken all 9 9'] })
})

test('each long test file is in exactly one shard', () => {
  const jobs = allJobs(root)
  const names = [1, 2, 3, 4, 5, 6, 7].flatMap((index) => shardOf(jobs, index, 7)).map(({ name }) => name)
  expect(names.toSorted()).toEqual(jobs.map(({ name }) => name).toSorted())
  const isLong = (name: string): boolean => name.endsWith('.long.test.ts')
  const files = ['src', 'test', 'bench', 'examples', 'scripts'].flatMap(filesOf).map(({ name }) => name)
  expect(names.filter(isLong).toSorted()).toEqual(files.filter(isLong).toSorted())
})

test('each script that a job runs exists, and each path in the table of newer engines selects a test', () => {
  const scripts = allJobs(root).flatMap(({ args }) => args('1').filter((each) => each.startsWith('scripts/')))
  expect(scripts.filter((script) => !existsSync(join(root, script)))).toEqual([])
  const tests = ['src', 'test'].flatMap(filesOf).filter(({ name }) => name.endsWith('.test.ts'))
  const paths = Object.values(newerEngines).flatMap((engine) => engine.tests)
  expect(paths.filter((path) => !tests.some(({ name }) => name.includes(path)))).toEqual([])
})
