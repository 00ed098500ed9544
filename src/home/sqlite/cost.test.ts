/**
 * Tests that the cost of a call on the backlog tables depends only on the rows that it needs. SQLite's query plans must
 * show no scan of other rows.
 */
import { expect, it, onTestFinished, vi } from 'vitest'
import { allOf, commitOf, deadLetterOf, entryOf, everything } from '../test-support/harness.ts'
import { AppFile } from './file.ts'
import { newFolder, openOn } from './test-support/homes.ts'

it('finds the relevant rows of the backlog through dedicated indexes, and does not count rows', async () => {
  const home = await openOn(newFolder(), ['left'])
  const event = { topic: 't', key: 'a', id: '1', headers: '{}', body: '1', at: 1 }
  const dead = [deadLetterOf(entryOf(1), true), deadLetterOf(entryOf(2), true)]
  await commitOf(home, { dead, parked: [entryOf(3)], blocked: [{ key: 'k', retryAt: null }], events: [event] })
  await home.markEvents([{ ...event, n: 1, refusal: { code: 'topic-unknown', message: 'no', diedAt: 1 } }])
  const run = vi.spyOn(AppFile.prototype, 'statement')
  onTestFinished(() => run.mockRestore())

  const plansOf = async (call: () => Promise<unknown>): Promise<string> => {
    run.mockClear()
    await call()
    const steps = run.mock.calls.flatMap(([text], n) =>
      (run.mock.contexts[n] as AppFile).database.prepare(`explain query plan ${text}`).all(),
    )
    const plans = steps.map(({ detail }) => String(detail)).join('\n')
    expect(plans).not.toMatch(/SCAN (headrace_|own)|TEMP B-TREE/)
    return plans
  }
  expect(await plansOf(() => home.read(everything))).toContain('headrace_command_ready')
  expect(await plansOf(() => home.parked(allOf('k')))).toContain('headrace_command_parked (key=?)')
  expect(await plansOf(() => home.deadEvents({ after: 0, limit: 1 }))).toContain('headrace_event_dead')
  expect(await plansOf(() => home.drop(1))).toContain('headrace_dead_letter_blocking (key=?)')
  expect(await plansOf(() => home.redrive([2]))).toContain('headrace_dead_letter_blocking (key=?)')
  expect(await plansOf(() => home.counts())).not.toContain('headrace_blocked_key')
})
