import { expect, it } from 'vitest'
import { drizzleMajorVersion } from './drizzle-version.ts'

it('admits Drizzle 0.x, and 1.x from the sixth release candidate on', () => {
  for (const version of ['0.29.0', '0.45.4', '0.45.5-ab12cd3']) expect(drizzleMajorVersion(version)).toBe(0)
  for (const version of ['1.0.0-rc.6', '1.0.0-rc.10-ab12cd3', '1.0.0', '1.2.0-beta.1']) expect(drizzleMajorVersion(version)).toBe(1)
})

it.for(['1.0.0-beta.22', '1.0.0-rc.5', '1.0.0-rc.5-6543210', '2.0.0'])(
  'refuses Drizzle %s, and names the supported versions',
  (version) => {
    expect(() => drizzleMajorVersion(version)).toThrow(`Drizzle ${version}. Install drizzle-orm 0.29 to 0.45, or 1.x from 1.0.0-rc.6 on.`)
  },
)
