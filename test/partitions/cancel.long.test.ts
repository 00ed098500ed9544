/** Cancels timers of another partition, in the real processes of a node. */
import { expect, it } from 'vitest'
import type { Report } from '../../src/link/doctor-report-contract.ts'
import { partitionCrashPointNames } from '../../src/std/crash-point.ts'
import { get, post } from '../cli/headrace.ts'
import { poll } from '../support/concurrent.ts'
import { groupForTest, type Member } from './group.ts'

async function started(environment: Record<string, string> = {}) {
  const group = await groupForTest({ layout: 'files', count: 2, environments: [{ FEATURES: 'timers', ...environment }] })
  const { url } = (group.members[0] as Member).node
  const [paid, unpaid] = [group.keyIn(1, 'paid'), group.keyIn(1, 'unpaid')]
  for (const name of [paid, unpaid]) await post(url, 'timer.set', name, { name })
  const cancel = (id: string, item: unknown) => post(url, 'timer.cancel', id, { name: group.keyIn(0), cancel: [item] })
  return { group, url, paid, unpaid, cancel }
}

it.each(partitionCrashPointNames)('applies a cancel from another partition once, after a crash at %s', async (point) => {
  const { group, url, paid, unpaid, cancel } = await started({ HEADRACE_CRASH_POINT: `${point}:2` })
  const stored = async (): Promise<unknown[]> =>
    (await group.rows<{ name: string | null }>('select name from headrace_follow_up')).map(({ name }) => name)
  // Each process crashes at its second page, so the process that replaces it gets past the repeated page.
  await cancel('first', { name: 'unused', routingValue: paid })
  await poll(stored).toEqual([paid, unpaid])
  await cancel('second', { name: paid, routingValue: paid })
  await poll(() => group.log()).toContain('SIGKILL')
  await poll(stored).toEqual([unpaid])
  await poll(async () => (await get(`${url}/admin/commands?command=headrace:cancel`)).body['commands']).toHaveLength(2)
})

it('logs a plain cancel that has missed, and reports it to the doctor', async () => {
  const { group, url, paid, cancel } = await started()
  let id = 0
  // A miss is reported only if the timer is older than the lookup is slow.
  await poll(() => cancel(String(id++), paid).then(() => group.log()), { interval: 200 }).toContain("Command 'timer.cancel' cancelled")
  const { findings } = (await get(`${url}/admin/doctor`)).body as unknown as Report
  expect(findings.find(({ check }) => check === 'missed-cancel')).toMatchObject({ level: 'warn', details: { routingValue: paid } })
})
