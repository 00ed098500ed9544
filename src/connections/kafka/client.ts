/** The client library, loaded at the first call: it needs a newer Node.js than all the rest. */
import type * as Library from '@platformatic/kafka'
import { HeadraceError } from '../../std/errors/errors.ts'
import { fieldOf } from '../../std/errors/thrown.ts'

export type Client = typeof Library

/** Why the client cannot run on this Node.js; null when it can. */
export function unsupportedNodeReason(version = process.versions.node): string | null {
  const [major = 0, minor = 0] = version.split('.').map(Number)
  const isSupported = major > 24 || (major === 24 && minor >= 6) || (major === 22 && minor >= 22)
  return isSupported
    ? null
    : `Kafka needs Node.js 22.22 or 24.6 or newer, as its client @platformatic/kafka does. This is Node.js ${version}.`
}

/** Throws 'engine-refused'. */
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
