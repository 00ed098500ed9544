/**
 * Handlers may change an input: decide() puts a part of it into its state, and a later
 * command changes the state there. But an input may be used again, by the check of purity
 * and by the next try of its batch. So a copy is made before handlers get it. They get the
 * input itself, and later again all of it that is unchanged: its parts may be constants of
 * the app that they know by identity.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Entry } from '../home/contract.ts'
import type { Given } from './accept.ts'

type Texts = Pick<Entry, 'input' | 'caller'>
type Fields = Record<string, unknown>

/** Entries that are copied, beyond those that the JSON text can hold, and how deep: a schema may add anything, also a ring. */
const addedEntriesMax = 256
const depthMax = 256

/** Of the copy under way. */
let entriesLeft = 0
/** Plain objects that had too many fields: to count them for each command would take as long as a copy. */
const wide = new WeakSet<object>()

/** Copies plain objects, arrays, maps, sets and dates. Instances of other classes are shared: no copy would have their private fields. */
export function copyOf({ value, caller }: Given, texts: Texts): Given {
  allow(texts)
  return { value: copied(value, 0), caller: copied(caller, 0) }
}

/** What `given` was when `copy` was made. It shares nothing with the copy that handlers could change. */
export function asBefore(given: Given, copy: Given, texts: Texts): Given {
  allow(texts)
  return { value: restored(given.value, copy.value), caller: restored(given.caller, copy.caller) }
}

function allow({ input, caller }: Texts): void {
  entriesLeft = input.length + caller.length + addedEntriesMax
}

function fits(entries: number): boolean {
  if (entries > entriesLeft) return false
  entriesLeft -= entries
  return true
}

function isPlain(value: unknown): value is Fields {
  const kind: unknown = typeof value === 'object' && value !== null ? Object.getPrototypeOf(value) : undefined
  return kind === Object.prototype || kind === null
}

const shallow = (fields: Fields): Fields =>
  Object.getPrototypeOf(fields) === null ? Object.assign(Object.create(null), fields) : { ...fields }

function copied(value: unknown, depth: number): unknown {
  if (typeof value !== 'object' || value === null || depth > depthMax) return value
  if (!isPlain(value)) return copiedInstance(value, depth + 1)
  if (wide.has(value)) return value
  const names = Object.keys(value)
  if (!fits(names.length)) {
    if (names.length > addedEntriesMax) wide.add(value)
    return value
  }
  const copy = shallow(value)
  for (const name of names) if (typeof copy[name] === 'object') copy[name] = copied(copy[name], depth + 1)
  return copy
}

function copiedInstance(value: object, depth: number): unknown {
  if (Array.isArray(value)) return fits(value.length) ? value.map((item) => copied(item, depth)) : value
  const kind: unknown = Object.getPrototypeOf(value)
  if (kind === Date.prototype) return new Date(value as Date)
  if ((kind !== Map.prototype && kind !== Set.prototype) || !fits((value as Set<unknown>).size)) return value
  if (kind === Set.prototype) return new Set([...(value as Set<unknown>)].map((item) => copied(item, depth)))
  return new Map([...(value as Map<unknown, unknown>)].map(([key, item]) => [key, copied(item, depth)]))
}

function restored(value: unknown, copy: unknown): unknown {
  if (isDeepStrictEqual(value, copy)) return value
  if (Array.isArray(value) && Array.isArray(copy)) return copy.map((item, index) => restored(value[index], item))
  if (!isPlain(value) || !isPlain(copy)) return copied(copy, 0)
  const fields = shallow(copy)
  for (const name of Object.keys(copy)) fields[name] = restored(value[name], copy[name])
  return fields
}
