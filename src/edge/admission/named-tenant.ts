/**
 * Refuses the `Headrace-Tenant` header and the `tenant` field in a line of a bulk request. With these, a
 * client would choose its own tenant, and so read the outcomes of any other tenant.
 *
 * An app with `identify` decides for itself whether to trust the header. In an app without `identify`, all callers
 * belong to one tenant. Ignoring the header there would be unsafe: if two tenants used the same command id, one tenant
 * would receive the other's outcome.
 */
import type { Link } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Throws 'tenant-invalid' if the client named a tenant other than 'default' and the app has no `identify`. */
export function refuseNamedTenant(named: unknown, link: Pick<Link, 'identity'>): void {
  if (named === undefined || named === 'default' || link.identity !== null) return
  throw new HeadraceError(
    'tenant-invalid',
    'A client cannot specify its own tenant. Configure `identify` in the app to authenticate callers, or send neither a Headrace-Tenant header nor a tenant in a line.',
  )
}
