/**
 * How many bytes a value takes in memory, estimated, and the freezing of it.
 *
 * A cached value is handed to everybody who asks: one who changed it would
 * change it for all. So plain objects and arrays are frozen, all the way down,
 * in the same walk that measures them. The rest is copied (`../defensive-copies.ts`).
 */
import { types } from 'node:util'
import { HeadraceError } from '../../std/errors/errors.ts'
import { isBytes, isPlain, itemsOf } from '../defensive-copies.ts'

/** What an entry costs besides its key and value: the node, its place in the map, and the slack of both. */
export const entryOverheadBytes = 240

/** Past this many objects, a value is no value for a cache. */
const objectsMax = 1_000_000

const beyondLatin1 = /[\u0100-\uffff]/

export function stringBytes(text: string): number {
  return 16 + (beyondLatin1.test(text) ? text.length * 2 : text.length)
}

interface Measurement {
  /** As V8 lays the value out on 64 bits, roughly. */
  readonly bytes: number
  /** Whether it has only what can be frozen. */
  readonly isPlain: boolean
}

/** Freezes the value when asked to. Throws 'cache-value-invalid' for functions, symbols and values without end. */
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

/** Breadth first with a list of its own, so that a deep value does not end the stack. */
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
