/**
 * Handlers may change an input: decide() puts a part of it into its state, and a later
 * command changes the state there. But an input may be used again, by the check of purity
 * and by the next try of its batch. So before handlers get it, the content of each of its
 * objects is noted. Later they get the same objects where nothing in them has changed, for
 * these may be constants of the app that they know by identity, and new ones for the others.
 *
 * That holds for plain objects, arrays, maps, sets and dates. Instances of other classes are
 * always shared: no copy would have their private fields.
 */
import type { Entry } from '../home/contract.ts'
import type { Given } from './accept.ts'

/** What one object holds, in order: its items, or names and values by turns. */
type Content = readonly unknown[]

/** A schema may add anything to an input: so many items beyond what its JSON text can hold are usual, and so deep is it followed. */
const addedItemsMax = 512
const depthMax = 256

/** Objects that were met beyond the usual. One that is met again is a constant of the app, too wide to note for each command. */
const wide = new WeakSet<object>()

export class KeptInput {
  readonly #given: Given
  readonly #contents = new Map<object, Content>()
  #itemsLeft: number

  constructor(given: Given, { input, caller }: Pick<Entry, 'input' | 'caller'>) {
    this.#given = given
    this.#itemsLeft = input.length + caller.length + addedItemsMax
    this.#note(given.value, 0)
    this.#note(given.caller, 0)
  }

  /** `lent` is told of the objects in it that are not new: see `withLent`. */
  asBefore(lent?: Map<object, Content>): Given {
    const anew = new Map<unknown, object>()
    for (const [object, content] of this.#contents) if (!holds(object, content)) anew.set(object, emptyLike(object))
    if (anew.size > 0) this.#addHolders(anew)
    const now = (item: unknown): unknown => anew.get(item) ?? item
    for (const [object, content] of this.#contents) {
      const made = anew.get(object)
      if (made === undefined) lent?.set(object, content)
      else fill(made, content.map(now))
    }
    return anew.size === 0 ? this.#given : { value: now(this.#given.value), caller: now(this.#given.caller) }
  }

  #note(value: unknown, depth: number): void {
    if (typeof value !== 'object' || value === null || depth > depthMax || this.#contents.has(value) || wide.has(value)) return
    const content = contentOf(value)
    if (content === null) return
    this.#contents.set(value, content)
    this.#itemsLeft -= content.length
    if (this.#itemsLeft < 0) wide.add(value)
    for (const item of content) this.#note(item, depth + 1)
  }

  /** Whatever holds a new object is new, too. Parts come after their holders, unless they are held twice. */
  #addHolders(anew: Map<unknown, object>): void {
    const partsFirst = [...this.#contents].reverse()
    for (let known = 0; known < anew.size; ) {
      known = anew.size
      for (const [object, content] of partsFirst)
        if (!anew.has(object) && content.some((item) => anew.has(item))) anew.set(object, emptyLike(object))
    }
  }
}

/** For decisions that are only a trial: the real state may hold what they are lent, so their changes to it are undone. `trial` must not wait. */
export function withLent<T>(trial: (lend: (kept: KeptInput) => Given) => T): T {
  const lent = new Map<object, Content>()
  try {
    return trial((kept) => kept.asBefore(lent))
  } finally {
    for (const [object, content] of lent) if (!holds(object, content)) fill(object, content)
  }
}

function contentOf(object: object): Content | null {
  const kind: unknown = Object.getPrototypeOf(object)
  if (kind === Object.prototype || kind === null) {
    const content: unknown[] = []
    for (const name of Object.keys(object)) content.push(name, (object as Record<string, unknown>)[name])
    return content
  }
  if (Array.isArray(object) || kind === Set.prototype) return [...(object as Iterable<unknown>)]
  if (kind === Map.prototype) return [...(object as Map<unknown, unknown>)].flat()
  return kind === Date.prototype ? [(object as Date).getTime()] : null
}

function holds(object: object, content: Content): boolean {
  const now = contentOf(object)
  return now?.length === content.length && now.every((item, index) => Object.is(item, content[index]))
}

function emptyLike(object: object): object {
  if (Array.isArray(object)) return []
  const kind: object | null = Object.getPrototypeOf(object)
  if (kind === Set.prototype) return new Set()
  if (kind === Map.prototype) return new Map()
  return kind === Date.prototype ? new Date(0) : Object.create(kind)
}

function fill(object: object, content: Content): void {
  const kind: unknown = Object.getPrototypeOf(object)
  if (Array.isArray(object)) {
    object.length = 0
    for (const item of content) object.push(item)
  } else if (kind === Set.prototype) {
    const set = object as Set<unknown>
    set.clear()
    for (const item of content) set.add(item)
  } else if (kind === Map.prototype) {
    const map = object as Map<unknown, unknown>
    map.clear()
    for (let at = 0; at < content.length; at += 2) map.set(content[at], content[at + 1])
  } else if (kind === Date.prototype) {
    ;(object as Date).setTime(content[0] as number)
  } else {
    for (const name of Object.keys(object)) Reflect.deleteProperty(object, name)
    // Not by assignment: a field may be named __proto__.
    for (let at = 0; at < content.length; at += 2)
      Reflect.defineProperty(object, content[at] as string, {
        value: content[at + 1],
        writable: true,
        enumerable: true,
        configurable: true,
      })
  }
}
