/** Checks on JSON from untrusted clients: how deeply a value is nested, and whether it can be serialized again. */
import { HeadraceError } from '../errors/errors.ts'

/** Stops counting once the depth exceeds `max`. Uses no recursion, so that no input can overflow the stack. */
export function jsonDepth(value: unknown, max: number): number {
  let depth = 0
  let level: unknown[] = [value]
  while (level.length > 0 && depth <= max) {
    const next: unknown[] = []
    for (const item of level) {
      if (typeof item !== 'object' || item === null) continue
      for (const child of Array.isArray(item) ? item : Object.values(item)) {
        if (typeof child === 'object' && child !== null) next.push(child)
      }
    }
    if (level.some((item) => typeof item === 'object' && item !== null)) depth += 1
    level = next
  }
  return depth
}

/** Throws 'body-not-json' for a number beyond 1.8e308, because it was parsed as Infinity and would be serialized as null. */
export function jsonText(value: unknown): string {
  const text = JSON.stringify(value)
  // Infinity is serialized as null, so the search is needed only in the rare case that the text contains 'null'.
  if (text.includes('null') && hasInfinity(value))
    throw new HeadraceError('body-not-json', 'A number is too large: the largest is 1.8e308. Send it as a string.')
  return text
}

function hasInfinity(value: unknown): boolean {
  if (typeof value === 'number') return !Number.isFinite(value)
  return typeof value === 'object' && value !== null && Object.values(value).some(hasInfinity)
}
