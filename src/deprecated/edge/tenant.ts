/**
 * `Headrace-Tenant`, and `tenant` in a line of a bulk request, by which a client named its own tenant, and so could read the outcomes of any other.
 *
 * An app with `identify` decides by itself what the header is worth. In an app without it all callers are one tenant:
 * to pass over the header would take the ids of two tenants for one, and answer one with the outcome of the other.
 */
import type { Link } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** Throws 'tenant-invalid'. */
export function refuseNamedTenant(named: unknown, link: Pick<Link, 'identity'>): void {
  if (named === undefined || named === 'default' || link.identity !== null) return
  throw new HeadraceError(
    'tenant-invalid',
    'A client cannot specify its own tenant. Configure `identify` in the app to authenticate callers, or send neither a Headrace-Tenant header nor a tenant in a line.',
  )
}
