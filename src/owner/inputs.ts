/**
 * Handlers may change an input: decide() puts a part of it into its state, and a later
 * command changes the state there. But an input may be used again, by the check of purity
 * and by the next try of its batch. So a copy is made before handlers get it. They get the
 * input itself, whose parts may be constants of the app that they know by identity.
 */
import type { Entry } from '../home/contract.ts'
import type { Given } from './accept.ts'

/** Objects that are copied, beyond those that the JSON text can hold, and how deep: a schema may add anything, also a ring. */
const addedObjectsMax = 1_000
const depthMax = 256

/** Of the copy under way. */
let objectsLeft = 0

/** Copies plain objects, arrays, maps, sets and dates. Instances of other classes are shared: no copy would have their private fields. */
export function copyOf({ value, caller }: Given, texts: Pick<Entry, 'input' | 'caller'>): Given {
  objectsLeft = texts.input.length + texts.caller.length + addedObjectsMax
  return { value: copied(value, 0), caller: copied(caller, 0) }
}

function copied(value: unknown, depth: number): unknown {
  if (typeof value !== 'object' || value === null || depth > depthMax || --objectsLeft < 0) return value
  const kind: unknown = Object.getPrototypeOf(value)
  if (kind !== Object.prototype && kind !== null) return copiedInstance(value, kind, depth + 1)
  const copy: Record<string, unknown> = kind === null ? Object.assign(Object.create(null), value) : { ...value }
  for (const name in copy) if (typeof copy[name] === 'object') copy[name] = copied(copy[name], depth + 1)
  return copy
}

function copiedInstance(value: object, kind: unknown, depth: number): unknown {
  if (Array.isArray(value)) return value.map((item) => copied(item, depth))
  if (kind === Map.prototype) return new Map([...(value as Map<unknown, unknown>)].map(([key, item]) => [key, copied(item, depth)]))
  if (kind === Set.prototype) return new Set([...(value as Set<unknown>)].map((item) => copied(item, depth)))
  return kind === Date.prototype ? new Date(value as Date) : value
}
