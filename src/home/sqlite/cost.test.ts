/**
 * Tests that the cost of a call on the backlog tables depends only on the rows that it needs. SQLite's query plans must
 * show no scan of other rows.
 */
import { expect, it, onTestFinished, vi } from 'vitest'
import { allOf, changesOf, commitOf, deadLetterOf, entryOf, everything, firstPage, followUpOf } from '../../../test/support/home/harness.ts'
import { AppFile } from './app-file.ts'
import { newFolder, openOn, tamper } from '../../../test/support/home/sqlite/homes.ts'

/** Returns the query plans of the statements that a call runs. Fails if a plan scans one of home's tables, or sorts rows. */
async function plansOf(call: () => Promise<unknown>): Promise<string> {
  const run = vi.spyOn(AppFile.prototype, 'statement')
  onTestFinished(() => run.mockRestore())
  run.mockClear()
  await call()
  const steps = run.mock.calls.flatMap(([text], n) =>
    (run.mock.contexts[n] as AppFile).database.prepare(`explain query plan ${text}`).all(),
  )
  const plans = steps.map(({ detail }) => String(detail)).join('\n')
  expect(plans).not.toMatch(/SCAN (headrace_|own)|TEMP B-TREE/)
  return plans
}

it('finds the relevant rows of the backlog through dedicated indexes, and does not count rows', async () => {
  const home = await openOn(newFolder(), ['left'])
  const event = { topic: 't', key: 'a', id: '1', headers: '{}', body: '1', at: 1 }
  const dead = [deadLetterOf(entryOf(1), true), deadLetterOf(entryOf(2), true)]
  await commitOf(home, { dead, parked: [entryOf(3)], blocked: [{ key: 'k', retryAt: null }], events: [event] })
  await home.markEvents([{ ...event, n: 1, refusal: { code: 'topic-unknown', message: 'no', diedAt: 1 } }])
  expect(await plansOf(() => home.read(everything))).toContain('headrace_command_ready')
  expect(await plansOf(() => home.parked(allOf('k')))).toContain('headrace_command_parked (key=?)')
  expect(await plansOf(() => home.deadEvents({ after: 0, limit: 1 }))).toContain('headrace_event_dead')
  expect(await plansOf(() => home.drop(1))).toContain('headrace_dead_letter_blocking (key=?)')
  expect(await plansOf(() => home.redrive([2]))).toContain('headrace_dead_letter_blocking (key=?)')
  expect(await plansOf(() => home.counts())).not.toContain('headrace_blocked_key')
})

it.each([
  ['without statistics', 'select 1'],
  ['with statistics from a time when the table had three rows', 'analyze'],
])('finds follow-ups through their indexes, %s', async (_, analyze) => {
  const dataDir = newFolder()
  const first = await openOn(dataDir, ['left'])
  const failed = { ...followUpOf(2), failure: { code: 'perform-failed', message: 'no' } }
  const followUps = changesOf({ insert: [followUpOf(1, { name: 'a' }), followUpOf(2, { due: null }), followUpOf(4)] })
  await commitOf(first, { followUps, dead: [deadLetterOf(entryOf(3, { followUp: failed }), false)] })
  await first.close()
  tamper(dataDir, 'left', analyze)
  const home = await openOn(dataDir, ['left'])

  const due = await plansOf(() => home.followUps.due(firstPage))
  for (const plans of [due, await plansOf(() => home.followUps.countDue(firstPage))]) {
    expect(plans).toContain('headrace_follow_up_due (lane=? AND due=? AND rowid>?)')
    expect(plans).toContain('headrace_follow_up_due (lane=? AND due>? AND due<?)')
  }
  expect(due).toContain('headrace_follow_up_due (lane=? AND due>?)')
  expect(await plansOf(() => home.followUps.list({ after: 1, limit: 1 }))).toContain('(rowid>?)')
  expect(await plansOf(() => home.followUps.list({ after: 1, until: 2, limit: 1, key: 'a' }))).toMatch(/\(rowid>\?\).*\(rowid=\?\)/s)
  expect(await plansOf(() => home.followUps.rangeEnd(1))).toContain('(rowid>?)')
  expect(await plansOf(() => home.followUps.list({ after: 0, limit: 1, name: 'a' }))).toContain('headrace_follow_up_name (name=?')
  expect(await plansOf(() => home.redrive([3]))).toContain('headrace_follow_up USING INTEGER PRIMARY KEY (rowid=?)')
  const deletions = await plansOf(() => home.followUps.change(changesOf({ deleteNumbers: [2], deleteNames: ['a'] }), 0))
  expect(deletions).toContain('headrace_follow_up USING INTEGER PRIMARY KEY (rowid=?)')
  expect(deletions).toContain('headrace_follow_up_name (name=?)')
})
