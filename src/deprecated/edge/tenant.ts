/**
 * `Headrace-Tenant`, by which a client named its own tenant, and so could read the outcomes of any other.
 *
 * An app with `identify` decides by itself what the header is worth. In an app without it all callers are one tenant:
 * to pass over the header would take the ids of two tenants for one, and answer one with the outcome of the other.
 */
import type { IncomingHttpHeaders } from 'node:http'
import type { Link } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors.ts'

/** Throws 'tenant-invalid'. */
export function refuseNamedTenant(headers: IncomingHttpHeaders, link: Pick<Link, 'identity'>): void {
  const named = headers['headrace-tenant']
  if (named === undefined || named === 'default' || link.identity !== null) return
  throw new HeadraceError(
    'tenant-invalid',
    'A client cannot name its own tenant. Give the app `identify`, which finds out who is calling, or send no Headrace-Tenant header.',
  )
}
