import { describe, expect, it, onTestFinished, vi } from 'vitest'
import type { NamedFollowUp } from '../../link/partition-contract.ts'
import { listen } from '../../std/diagnostics.ts'
import { CancelSampler, type FindNamed, type PlainCancel } from './cancel-sampler.ts'

const cancel: PlainCancel = { command: 'pay', tenant: 'a', isByTenant: false, partition: 0, names: ['hold:1'] }
const timer: NamedFollowUp = { command: 'release', tenant: 'a', isByTenant: false, partition: 1, routingValue: '1', ageMs: 500 }

function samplerWith(findNamed: FindNamed) {
  vi.useFakeTimers()
  onTestFinished(() => void vi.useRealTimers())
  const logged: string[] = []
  onTestFinished(listen('headrace:notice', ({ message }) => logged.push(message)))
  return { sampler: new CancelSampler('shop', 8, findNamed), logged }
}

describe('the sampler of plain cancels', () => {
  it('logs and reports the first miss of a command, with its remedy', async () => {
    const { sampler, logged } = samplerWith(async (name) => (name === 'hold:1' ? [timer] : []))
    for (let count = 0; count < 10; count++) sampler.check({ ...cancel, names: ['unused', 'hold:1'] })
    await vi.advanceTimersByTimeAsync(0)
    expect(logged).toEqual([expect.stringMatching(/'pay' cancelled "hold:1".*cancel: \[\{ name: "hold:1", routingValue: "1" \}\]/)])
    expect(sampler.findings).toMatchObject([{ check: 'missed-cancel', level: 'warn' }])
  })

  it.each([
    ['is in the same partition', { partition: 0 }],
    ['belongs to the partition of another tenant', { isByTenant: true, tenant: 'b' }],
    ['was stored during the lookup', { ageMs: 99 }],
  ])('is silent about a follow-up that %s', async (_, difference) => {
    const { sampler } = samplerWith(() => new Promise((resolve) => setTimeout(resolve, 100, [{ ...timer, ...difference }])))
    sampler.check(cancel)
    await vi.advanceTimersByTimeAsync(100)
    expect(sampler.findings).toEqual([])
  })

  it('pauses for a second per partition after the first lookups of each command, also if they fail', async () => {
    const findNamed = vi.fn<FindNamed>().mockRejectedValue(new Error('The agent is gone.'))
    const { sampler } = samplerWith(findNamed)
    const lookupsAfter = async (ms: number, command: string): Promise<number> => {
      await vi.advanceTimersByTimeAsync(ms)
      for (let count = 0; count < 100; count++) sampler.check({ ...cancel, command })
      await vi.advanceTimersByTimeAsync(0)
      return findNamed.mock.calls.length
    }
    expect(await lookupsAfter(0, 'pay')).toBe(4)
    expect(await lookupsAfter(7_999, 'pay')).toBe(4)
    expect(await lookupsAfter(1, 'pay')).toBe(5)
    expect(await lookupsAfter(0, 'refund')).toBe(9)
  })
})
