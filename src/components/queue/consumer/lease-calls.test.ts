import { expect, it } from 'vitest'
import { HeadraceError } from '../../../std/errors/errors.ts'
import type { MessagePosition, QueueLease } from '../contract.ts'
import { LeaseCalls } from './lease-calls.ts'
import type { ConsumerLimits } from '../options.ts'

it('retries an acknowledgement a limited number of times in a drain, with no extra attempts for concurrent ones', async () => {
  const done = [{} as MessagePosition]
  let attempts = 0
  const acknowledge = async (): Promise<void> => {
    if (++attempts === 1) calls.acknowledge(done)
    throw new HeadraceError('engine-unavailable')
  }
  const calls = new LeaseCalls({
    lease: { acknowledge } as unknown as QueueLease,
    limits: { retryBaseMs: 1, retryMaxMs: 1, leaseTtlMs: 1 } as ConsumerLimits,
    random: () => 0,
    stop: AbortSignal.abort(),
    lost: new AbortController().signal,
    onLost: () => {},
  })
  for (const expected of [4, 8]) {
    calls.acknowledge(done)
    await calls.settled()
    expect(attempts).toBe(expected)
  }
})
