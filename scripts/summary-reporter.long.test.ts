/** Tests the summary that is printed at the end of a test run, by running small test suites. */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { tmpdir } from 'node:os'
import { fileURLToPath } from 'node:url'
import { afterEach, beforeEach, expect, test } from 'vitest'

const root = fileURLToPath(new URL('..', import.meta.url))
let folder: string

beforeEach(() => {
  folder = mkdtempSync(path.join(tmpdir(), 'headrace-summary-'))
  symlinkSync(path.join(root, 'node_modules'), path.join(folder, 'node_modules'))
})
afterEach(() => rmSync(folder, { recursive: true, force: true }))

interface Closing {
  /** The last line of the output. */
  readonly line: string | undefined
  readonly failed: boolean
  /** All lines of the output before the last line. */
  readonly above: readonly string[]
}

/** Runs the given files as a test suite. Returns the output, and whether the run failed. */
function closing(files: Readonly<Record<string, string>>, ...more: readonly string[]): Closing {
  for (const [name, body] of Object.entries(files)) {
    writeFileSync(path.join(folder, `${name}.test.js`), `import { beforeAll, describe, test } from 'vitest'\n${body}`)
  }
  const args = [
    'node_modules/vitest/vitest.mjs',
    'run',
    '--root',
    folder,
    '--reporter',
    path.join(root, 'scripts/summary-reporter.mjs'),
    ...more,
  ]
  const { status, stdout } = spawnSync(process.execPath, args, {
    cwd: root,
    encoding: 'utf8',
    env: { ...process.env, VITEST: '', CI: '', HEADRACE_SEED: '7', HEADRACE_CASES: '' },
  })
  const above = stdout.trimEnd().split('\n')
  return { line: above.pop(), failed: status !== 0, above }
}

const pass = "test('passes', () => {})"
const fail = "test('fails', () => { throw new Error('as told') })"
const late = "test('passes', () => { setTimeout(() => { throw new Error('late') }, 0); return new Promise((r) => setTimeout(r, 20)) })"

test('a successful run prints its counts, and one line for each reason why tests were skipped', () => {
  const group = "describe.skip('disks (skipped: no right (root))', () => { test('one', () => {}); test('two', () => {}) })"
  const lacking = "test.skip('x (not applicable: no SQL)', () => {}); test.skip('y (not applicable: no keys)', () => {})"
  expect(closing({ a: `${group}; ${pass}; test.skip('waits', () => {})`, b: `${group}; ${lacking}; ${pass}` })).toEqual({
    line: '2 passed, 0 failed, 7 skipped',
    failed: false,
    above: [
      'Skipped:',
      '    1  a.test.js: waits (no reason given)',
      '    4  no right (root)',
      '    2  not applicable to their engine (--reporter=verbose lists them)',
    ],
  })
})

test('a run that is filtered by test name prints skip reasons only for the selected tests', () => {
  const { above } = closing({ a: `${pass}; test.skip('waits', () => {}); test.skip('sleeps', () => {})` }, '-t', 'waits')
  expect(above).toEqual(['Skipped:', '    1  a.test.js: waits (no reason given)'])
})

test('a failed test, a file that cannot be loaded and an error that belongs to no test count as failed', () => {
  expect(closing({ a: `${pass}; ${fail}; ${fail}`, b: "import './absent.js'", c: late })).toMatchObject({
    line: '2 passed, 4 failed, 0 skipped',
    failed: true,
    above: ['To repeat: HEADRACE_SEED=7 npm test -- a.test.js b.test.js'],
  })
})

test('a failing beforeAll hook fails the run', () => {
  const { line, failed } = closing({ a: `describe('g', () => { beforeAll(() => { throw new Error('as told') }); ${pass} })` })
  expect(line).toMatch(/^0 passed, 1 failed/)
  expect(failed).toBe(true)
})
