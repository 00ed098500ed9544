import { execFileSync } from 'node:child_process'
import { expect, test } from 'vitest'
import { temporaryFolder } from '../test/support/apps.ts'
import { findProgram } from '../src/dev-servers/binaries.ts'
import { seedOfRun } from './commit-seed.ts'

const missing = findProgram('git') === null ? 'git not found; on Debian: apt-get install git' : null

test.skipIf(missing !== null)(`the seed changes only with the commit${missing === null ? '' : ` (skipped: ${missing})`}`, () => {
  const cwd = temporaryFolder()
  const git = (...args: string[]): unknown =>
    execFileSync('git', ['-c', 'user.name=test', '-c', 'user.email=test@example.com', ...args], { cwd, stdio: 'pipe' })
  git('init')
  git('commit', '--allow-empty', '--no-gpg-sign', '-m', 'first')
  const first = seedOfRun(cwd, '')
  expect(seedOfRun(cwd, '')).toBe(first)
  git('commit', '--allow-empty', '--no-gpg-sign', '-m', 'second')
  expect(seedOfRun(cwd, '')).not.toBe(first)
})

test('a folder without a commit has a fixed seed', () => {
  expect(seedOfRun(temporaryFolder(), '')).toBe(1)
})

test('a given seed is used, and must be a whole number', () => {
  expect(seedOfRun('.', '0')).toBe(0)
  for (const wrong of ['all', '-1', '1.5', '9999999999']) expect(() => seedOfRun('.', wrong)).toThrow(/must be a whole number/)
})
