/** Loads the Kafka client library on first use, because the library requires a newer Node.js than the rest of Headrace. */
import type * as Library from '@platformatic/kafka'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown-values.ts'

export type Client = typeof Library

/** Returns the reason why the Kafka client cannot run on this Node.js version, or null if it can run. */
export function unsupportedNodeReason(version = process.versions.node): string | null {
  const [major = 0, minor = 0] = version.split('.').map(Number)
  const isSupported = major > 24 || (major === 24 && minor >= 6) || (major === 22 && minor >= 22)
  return isSupported
    ? null
    : `Kafka needs Node.js 22.22 or 24.6 or newer, as its client @platformatic/kafka does. This is Node.js ${version}.`
}

/** Imports the Kafka client library. Throws 'engine-refused' if the library is not installed or does not support this Node.js version. */
export async function loadClient(): Promise<Client> {
  const reason = unsupportedNodeReason()
  if (reason !== null) throw new HeadraceError('engine-refused', reason)
  try {
    return await import('@platformatic/kafka')
  } catch (error) {
    if (!/MODULE_NOT_FOUND$/.test(String(fieldOf(error, 'code')))) throw error
    throw new HeadraceError('engine-refused', 'The package @platformatic/kafka is missing: npm install @platformatic/kafka')
  }
}
