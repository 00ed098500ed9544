/**
 * Maps a command or a query to its partition. The result depends only on the tenant, or on one field of the input as it
 * was sent. So an edge computes it without the app's code, and a resent command reaches the same partition, whatever a
 * schema or `key()` would make of its input.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import { hash32 } from '../std/hash.ts'

/** The value of `partitionBy` that selects the caller's tenant. Any other value names a field of the input. */
export const byTenant = 'tenant'

export const partitionsMax = 256

/** Throws 'option-invalid'. `subject` is a text such as "command 'order.buy'". */
export function checkPartitionBy(subject: string, partitionBy: unknown): void {
  if (partitionBy === undefined || (typeof partitionBy === 'string' && partitionBy !== '')) return
  throw new HeadraceError('option-invalid', `partitionBy of ${subject} must be 'tenant', or the name of a top-level field of the input.`)
}

/** Returns null if the field is missing, or is not a number, a boolean or a non-empty string. */
export function routingValueOf(partitionBy: string, tenant: string, input: unknown): string | null {
  if (partitionBy === byTenant) return tenant
  const isObject = typeof input === 'object' && input !== null && !Array.isArray(input)
  const value: unknown = isObject && Object.hasOwn(input, partitionBy) ? (input as Record<string, unknown>)[partitionBy] : undefined
  if (typeof value === 'number' || typeof value === 'boolean') return String(value)
  return typeof value === 'string' && value !== '' ? value : null
}

/** Like `routingValueOf`, for JSON text. Returns null without `partitionBy`, or if the text is not JSON. */
export function routingValueIn(
  partitionBy: string | undefined,
  { tenant, input }: { readonly tenant: string; readonly input: string },
): string | null {
  if (partitionBy === undefined) return null
  if (partitionBy === byTenant) return tenant
  try {
    return routingValueOf(partitionBy, tenant, JSON.parse(input))
  } catch {
    return null
  }
}

/**
 * Returns the part of a routing value or a key that selects the partition, which is the text before the first slash.
 * The key 'a/b' is valid for the routing values 'a' and 'a/b', and one key must have one partition.
 */
export function routingPrefixOf(text: string): string {
  const slash = text.indexOf('/')
  return slash < 0 ? text : text.slice(0, slash)
}

/** Stored data depends on this function, so it must never change. */
export const partitionOfValue = (value: string, count: number): number => hash32(routingPrefixOf(value)) % count

/** `subject` is a text such as "command 'order.buy'". */
export function missingRoutingValueError(subject: string, field: string): HeadraceError {
  const message = 'Send a non-empty string or a number. The field selects the partition, so a default of the schema does not count.'
  return new HeadraceError('input-invalid', `The input of ${subject} is not valid at ${field}: ${message}`, {
    details: { issues: [{ path: field, message }] },
  })
}

/** Throws 'input-invalid' without a routing value, and 'key-invalid' if the key could also occur in another partition. */
export function checkRouting(command: string, partitionBy: string, value: string | null, key: string): asserts value is string {
  if (value === null) throw missingRoutingValueError(`command '${command}'`, partitionBy)
  if (partitionBy === byTenant || key === value || (key.startsWith(value) && key[value.length] === '/')) return
  const shown = value.slice(0, 80)
  throw new HeadraceError(
    'key-invalid',
    `key() of command '${command}' returned ${JSON.stringify(key.slice(0, 80))}, but the command is partitioned by ${partitionBy}, which was sent as ${JSON.stringify(shown)}. The key must be that value, or begin with ${JSON.stringify(`${shown}/`)}. If the schema changes the field, send it in its final form.`,
  )
}
