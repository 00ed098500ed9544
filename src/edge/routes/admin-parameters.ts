/** Parses the path and query parameters of the admin routes, and of GET /outcomes. Each function throws 'parameter-invalid'. */
import { HeadraceError } from '../../std/errors/errors.ts'

export type QueryParameters = Readonly<Record<string, unknown>>

const listMax = 1_000

export function pageOf(query: QueryParameters): { readonly after: number; readonly limit: number } {
  return {
    after: parseWholeNumber('after', query['after'] ?? '0', Number.MAX_SAFE_INTEGER),
    limit: parseWholeNumber('limit', query['limit'] ?? '100', listMax),
  }
}

export function parseWholeNumber(name: string, text: unknown, max: number): number {
  const value = typeof text === 'string' && /^\d{1,16}$/.test(text) ? Number(text) : Number.NaN
  if (!(value <= max)) throw new HeadraceError('parameter-invalid', `${name} must be a whole number up to ${max}.`)
  return value
}

/** An empty value is refused, because it is usually an unset variable. */
export function textOf(query: QueryParameters, name: string): string | undefined {
  const value = query[name]
  if (value === undefined || (typeof value === 'string' && value !== '')) return value
  throw new HeadraceError('parameter-invalid', value === '' ? `${name} must not be empty.` : `${name} may be given only once.`)
}
