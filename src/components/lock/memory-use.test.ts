import { expect, it } from 'vitest'
import { promotedShare } from '../../../test/support/old-generation.ts'
import { memoryLocks } from '../../entries/memory.ts'
import { createLocks } from './locks.ts'

it('lets a released lease be collected young', async () => {
  const locks = createLocks(memoryLocks())
  const share = await promotedShare(async (payload, index) =>
    Object.assign(await locks.acquire(`key:${index % 20}`), { payload }).release(),
  )
  await locks.close()
  expect(share).toBeLessThan(0.5)
})
