import { readFileSync } from 'node:fs'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { collectEvents } from '../../../test/support/apps.ts'
import { finding } from '../../link/doctor-report-contract.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { StallTracker } from './stall-tracker.ts'
import { ProblemLog } from './problem-log.ts'

beforeEach(() => void vi.useFakeTimers())
afterEach(() => void vi.useRealTimers())

/**
 * Returns the log messages for a sequence of polls. `polls` has one character per poll:
 * - `x`: the problem is detected.
 * - `p`: the problem is detected after the process was paused.
 * - `h`: another problem hides the problem.
 * - `.`: no problem is detected.
 */
async function logged(polls: string, isClosed = false): Promise<string[]> {
  const notices = collectEvents('headrace:notice')
  const lifetime = new Lifetime()
  const log = new ProblemLog('watched', lifetime)
  const disk = { check: 'disk', explain: () => [finding('disk', 'error', 'It is full.', 'Make room.')] }
  const hiding = { check: 'database', hides: ['disk'], explain: () => [] }
  for (const poll of polls) {
    vi.advanceTimersByTime(poll === 'p' ? 60_000 : 1_000)
    await log.update(poll === 'x' || poll === 'p' ? [disk] : poll === 'h' ? [hiding] : [])
  }
  if (isClosed) lifetime.end()
  return notices.filter(({ app }) => app === 'watched').map(({ message }) => message.replace(/\d+ s/, 'N s'))
}

const began = 'Problem began (disk): It is full. Make room.'

test('logs a problem once when it has persisted, and once when it has ended', async () => {
  expect(await logged(`${'x'.repeat(100)}${'.'.repeat(100)}`)).toEqual([began, 'Problem ended (disk) after N s.'])
})

test('does not log brief problems, and does not log the end of a problem that keeps recurring', async () => {
  expect(await logged('xxxx.'.repeat(20), true)).toEqual([])
  expect(await logged(`xxxxx${'....x'.repeat(20)}`)).toEqual([began])
})

test('does not count the time for which the process was paused', async () => {
  expect(await logged('xppx')).toEqual([])
})

test('does not log a problem as ended while another problem hides it', async () => {
  expect(await logged(`xxxxx${'h'.repeat(20)}`)).toEqual([began])
})

test('does not log a problem as ended when the owner stops', async () => {
  expect(await logged('xxxxx', true)).toEqual([began, 'Problem is no longer watched here (disk).'])
})

test('docs/operate/monitoring.md has a row for each problem that is logged', () => {
  const read = (path: string): string => readFileSync(new URL(path, import.meta.url), 'utf8')
  const checks = [...read('health-checks.ts').matchAll(/\breport\('([\w-]+)'/g)].map(([, check]) => check)
  expect(checks.length).toBeGreaterThan(5)
  const page = read('../../../docs/operate/monitoring.md')
  expect([...checks, 'database', 'owner', 'nodes'].filter((check) => !page.includes(`| \`Problem began (${check})`))).toEqual([])
})

test('reports slow commits after consecutive slow commits have taken seconds, and stops reporting them soon after', () => {
  let now = 0
  const stalls = new StallTracker(1_000, () => now)
  for (const ms of [2_900, 5, 1_000, 1_000]) stalls.recordCommitTime(ms)
  expect(stalls.slowCommits).toBeNull()
  stalls.recordCommitTime(1_000)
  expect(stalls.slowCommits).toMatchObject({ count: 3, ms: 3_000 })
  now += 11_000
  expect(stalls.slowCommits).toBeNull()
})
