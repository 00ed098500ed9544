/**
 * Tests the command line with a tiny benchmark in a temporary folder, and runs each real benchmark once with `--quick`.
 * Together the benchmarks take ten minutes, so `test:all` runs only the short ones.
 */
import { execFile } from 'node:child_process'
import { copyFileSync, existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { kafkaMissing, serverMissing } from '../test/support/dev-servers/servers.ts'
import { isNightly } from '../test/support/tiers.ts'

const root = path.join(import.meta.dirname, '..')

function bench(cwd: string, ...args: string[]): Promise<{ readonly status: unknown; readonly stdout: string; readonly stderr: string }> {
  const options = { cwd, env: { ...process.env, BENCH_AGAINST: root } }
  return new Promise((resolve) => {
    execFile(process.execPath, ['bench/run.ts', ...args], options, (error, stdout, stderr) =>
      resolve({ status: error?.code ?? 0, stdout, stderr }),
    )
  })
}

describe('the command line', () => {
  let folder: string
  beforeAll(() => {
    folder = mkdtempSync(path.join(tmpdir(), 'headrace-run-'))
    mkdirSync(path.join(folder, 'bench/node_modules/rival'), { recursive: true })
    for (const file of ['run.ts', 'harness.ts']) copyFileSync(path.join(root, 'bench', file), path.join(folder, 'bench', file))
    writeFileSync(path.join(folder, 'package.json'), '{"type":"module"}')
    writeFileSync(path.join(folder, 'bench/node_modules/rival/package.json'), '{"version":"1.2.3"}')
    writeFileSync(
      path.join(folder, 'bench/tiny.bench.ts'),
      `const of = (up) => ({
        open: async (context) => (context.directory(), { up }),
        report: ({ of }) => [[['measurement', 'result'], ['counted', of('up')]]],
      })
      export default {
        libraries: ['rival'],
        groups: {
          broken: of(async () => { throw new Error('no disk') }),
          crashing: of(() => new Promise(() => setTimeout(() => { throw new Error('no socket') }))),
          counting: of(async ({ round }) => round + 1),
        },
      }`,
    )
  })
  afterAll(() => rmSync(folder, { recursive: true, force: true }))

  test('prints the versions, and the tables of the named groups in Markdown', async () => {
    const { status, stdout } = await bench(folder, 'tiny', 'counting', '--rounds', '4')
    expect(status).toBe(0)
    expect(stdout).toContain('rival 1.2.3')
    expect(stdout).toContain('| measurement | result |\n|---|---|\n| counted | 2.5 (1.0–4.0) |\n')
  })

  test('goes on after a group has failed, exits with 1, and leaves no directory behind', async () => {
    const { status, stdout, stderr } = await bench(folder, 'tiny', '--quick')
    expect(status).toBe(1)
    expect(stdout).toMatch(/mean nothing.*broken: FAILED.*crashing: FAILED.*\| counted \|/s)
    expect(stderr).toMatch(/no disk.*no socket/s)
    expect(readdirSync(path.join(folder, '.cache/bench'))).toEqual([])
  })

  test.for([
    [['tine'], "There is no benchmark 'tine'."],
    [['tiny', 'count'], "tiny has no group 'count', only broken, crashing, counting."],
    [['tiny', '--rounds', '0'], '--rounds must be a whole number'],
    [['tiny', '--fast'], '--fast'],
  ] as const)('refuses %j, and lists the benchmarks', async ([args, message]) => {
    const { status, stdout, stderr } = await bench(folder, ...args)
    expect({ status, stdout }).toEqual({ status: 2, stdout: '' })
    expect(stderr).toContain(message)
    expect(stderr).toMatch(/NAME +tiny/)
  })
})

describe('a quick run', () => {
  const names = readdirSync(import.meta.dirname).flatMap((file) => /^(.+)\.bench\.ts$/.exec(file)?.[1] ?? [])
  const sections = readFileSync(path.join(root, 'docs/reference/benchmarks.md'), 'utf8').split(/^## /m)
  const shortOnes = ['cache', 'embedded', 'lock', 'neighbours']
  const hasCompetitors = existsSync(path.join(root, 'bench/node_modules/.package-lock.json'))

  /** Returns the lines of the tables, with `#` in place of each figure. Tables that start with `check` are not for the page. */
  const rowsOf = (text: string): Set<string> =>
    new Set(
      text
        .replace(/^\| check .*?\n\n/gms, '')
        .match(/^\| .*/gm)
        ?.map((line) => line.replace(/(?<=. \| )−?[\d,.]+(?: \([^|]+\))?(?= \|)/g, '#')),
    )

  test.for(names)(
    'of %s succeeds, and prints the rows of its section of the benchmarks page',
    { timeout: 600_000 },
    async (name, { skip }) => {
      skip(isNightly && !shortOnes.includes(name), 'Run npm test -- bench/run to check the long benchmarks.')
      skip(['cache', 'lock', 'queue'].includes(name) && !hasCompetitors, 'Run node scripts/setup.mjs --bench to install the competitors.')
      const missing = name === 'kafka' ? kafkaMissing() : serverMissing('postgres')
      skip(missing !== null, missing ?? '')
      const { status, stdout, stderr } = await bench(root, name, '--quick')
      expect(status, stderr).toBe(0)
      if (name !== 'builds')
        expect(rowsOf(stdout)).toEqual(rowsOf(sections.find((text) => text.includes(`npm run bench -- ${name}\``)) ?? ''))
    },
  )
})
