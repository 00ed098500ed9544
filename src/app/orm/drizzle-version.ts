/**
 * Decides whether Headrace works with the installed version of Drizzle. The peer range cannot decide that: it stays `*`,
 * because npm refuses to install Headrace beside a version outside the range, even if the app never uses `headrace/drizzle`.
 */
import { npmVersion } from 'drizzle-orm/version'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Each earlier prerelease of 1.0 has other sessions, or maps values in another way. */
const releaseCandidateMin = 6

/** Throws 'option-invalid' if the version is not supported. */
export function drizzleMajorVersion(version: string = npmVersion): 0 | 1 {
  if (version.startsWith('0.')) return 0
  const isEarly = version.startsWith('1.0.0-') && Number(/^1\.0\.0-rc\.(\d+)/.exec(version)?.[1] ?? 0) < releaseCandidateMin
  if (version.startsWith('1.') && !isEarly) return 1
  throw new HeadraceError(
    'option-invalid',
    `headrace/drizzle does not work with Drizzle ${version}. Install drizzle-orm 0.29 to 0.45, or 1.x from 1.0.0-rc.${releaseCandidateMin} on.`,
  )
}
