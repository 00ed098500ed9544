/** What is asked of JSON that strangers send: how deep it nests, and whether it can be written again. */
import { HeadraceError } from '../errors/errors.ts'

/** Levels of nesting of a JSON value; stops counting past `max`. Iterative, so that no input can exhaust the stack. */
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

/**
 * What a stranger sent, as `JSON.stringify` writes it. Throws 'body-not-json' for
 * a number past 1.8e308, which came to be infinite, and would be written as null.
 */
export function jsonText(value: unknown): string {
  const text = JSON.stringify(value)
  // Few texts hold a null, and only they need a second look.
  if (text.includes('null') && hasInfinity(value))
    throw new HeadraceError('body-not-json', 'A number is too large: the largest is 1.8e308. Send it as a string.')
  return text
}

function hasInfinity(value: unknown): boolean {
  if (typeof value === 'number') return !Number.isFinite(value)
  return typeof value === 'object' && value !== null && Object.values(value).some(hasInfinity)
}
