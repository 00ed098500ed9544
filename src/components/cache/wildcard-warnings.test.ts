import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { createCache } from './index.ts'

function staged() {
  const warned = vi.spyOn(process, 'emitWarning').mockImplementation(() => {})
  const cache = createCache()
  onTestFinished(() => warned.mockRestore())
  onTestFinished(() => cache.close())
  return { cache, warned }
}

describe('an invalidation that contains an asterisk', () => {
  it.each(['invalidate', 'invalidateTag'] as const)('warns once per name that the asterisk is not a wildcard: %s', async (call) => {
    const { cache, warned } = staged()
    await cache.set('k1', 1, { tags: ['k1'] })
    for (const name of ['k*', 'k*', 'other']) await cache[call](name)
    expect(warned.mock.calls).toEqual([[expect.stringMatching(/"k\*".*invalidateTag/), { code: 'HEADRACE_CACHE_PATTERN' }]])
    for (let index = 0; index < 100; index++) await cache[call](`${index}*`)
    expect(warned).toHaveBeenCalledTimes(10)
  })

  it('invalidates an existing key or tag with exactly that name, without a warning', async () => {
    const { cache, warned } = staged()
    await cache.set('select *', 1)
    await cache.set('page', 1, { tags: ['*/*'] })
    await Promise.all([cache.invalidate('select *'), cache.invalidateTag('*/*')])
    expect([cache.getSync('select *'), cache.getSync('page')]).toEqual([undefined, undefined])
    await cache.clear()
    expect(warned).not.toHaveBeenCalled()
  })
})
