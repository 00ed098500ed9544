/**
 * Estimates how many bytes a value takes in memory, and freezes the value.
 *
 * All callers receive the same cached value, so a caller that modified it would modify it for all callers. Plain
 * objects and arrays are therefore deeply frozen, in the same traversal that measures them. Values that cannot be
 * frozen are copied instead (`../defensive-copies.ts`).
 */
import { types } from 'node:util'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isBytes, isPlain, itemsOf } from '../defensive-copies.ts'

/** An entry's node in the eviction queue, its slot in the map, and the unused space of both. */
export const entryOverheadBytes = 240

const objectsMax = 1_000_000

const beyondLatin1 = /[\u0100-\uffff]/

export function stringBytes(text: string): number {
  return 16 + (beyondLatin1.test(text) ? text.length * 2 : text.length)
}

interface Measurement {
  /** The approximate size of the value in V8's memory layout on a 64-bit system. */
  readonly bytes: number
  /** True if the value contains only primitives, arrays and plain objects, so that it can be frozen completely. */
  readonly isPlain: boolean
}

/** Throws 'cache-value-invalid' if the value contains a function, a symbol or more than `objectsMax` objects. */
export function measure(value: unknown, freeze: boolean): Measurement {
  return typeof value === 'object' && value !== null ? measureObject(value, freeze) : { bytes: primitiveBytes(value), isPlain: true }
}

function primitiveBytes(value: unknown): number {
  switch (typeof value) {
    case 'string':
      return stringBytes(value)
    case 'number':
    case 'bigint':
      return 16
    case 'boolean':
    case 'undefined':
    case 'object':
      return 8
    default:
      throw new HeadraceError('cache-value-invalid', `A ${typeof value} cannot be cached: return plain data.`)
  }
}

/** The traversal is breadth-first and iterative, so a deeply nested value cannot overflow the stack. */
function measureObject(root: object, freeze: boolean): Measurement {
  let bytes = 0
  let allPlain = true
  const seen = new Set<object>([root])
  for (const object of seen) {
    if (seen.size > objectsMax)
      throw new HeadraceError('cache-value-invalid', `The value has more than ${objectsMax} objects: cache smaller parts of it.`)
    const plain = isPlain(object)
    allPlain &&= plain
    const items = plain && !Array.isArray(object) ? Object.values(object) : itemsOf(object)
    bytes += plain ? (Array.isArray(object) ? 32 : 56) + items.length * 8 : shallowBytes(object)
    if (freeze && plain) Object.freeze(object)
    for (const item of items) {
      if (typeof item === 'object' && item !== null) seen.add(item)
      else bytes += primitiveBytes(item)
    }
  }
  return { bytes, isPlain: allPlain }
}

function shallowBytes(object: object): number {
  if (isBytes(object)) return 96 + object.byteLength
  if (types.isMap(object)) return 64 + object.size * 40
  if (types.isSet(object)) return 64 + object.size * 24
  return 56 + Object.keys(object).length * 8
}
