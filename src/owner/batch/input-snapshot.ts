/**
 * Takes snapshots of command inputs, so that an input can be restored after a handler has modified it. For example,
 * decide() may put a part of an input into its state, where a later command modifies it. The original input is needed
 * again by the purity check and by the next attempt of the batch.
 *
 * The content of each object in an input is recorded before a handler receives the input. A restored input reuses every
 * object that has not changed, because the object may be a constant that the app compares by identity. Changed objects
 * are replaced by new objects.
 *
 * This applies to plain objects, arrays, maps, sets and dates. Instances of other classes are always shared, because a
 * copy would lack their private fields.
 */
import type { Entry } from '../../home/contract.ts'
import type { ValidatedInput } from '../admission/validate.ts'

/** Either an object's items, as for an array or a set, or alternating names and values. */
type Content = readonly unknown[]
type BorrowedObjects = [object, Content][]

/** A placeholder in a snapshot for a getter or a non-enumerable property. Getters are never called. */
const originalField = Symbol('as it is')

/**
 * A schema may add anything to an input. These limit the items beyond what the JSON text could contain, and the nesting
 * depth.
 */
const addedItemsMax = 16_384
const depthMax = 256

/**
 * The objects with more than `smallItemsMax` items, including nested items. If one of them appears again in another
 * command's input, it must be a constant of the app. The snapshot then leaves it out, because it is too large.
 */
const largeObjects = new WeakSet<object>()
const smallItemsMax = 512

export class InputSnapshot {
  readonly #input: ValidatedInput
  readonly #contents = new Map<object, Content>()
  #itemsLeft: number

  constructor(validated: ValidatedInput, { input, caller }: Pick<Entry, 'input' | 'caller'>) {
    this.#input = validated
    this.#itemsLeft = input.length + caller.length + addedItemsMax
    this.#capture(validated.value, 0)
    this.#capture(validated.caller, 0)
  }

  /** Adds the reused objects to `borrowed`, so that later changes to them can be undone (see `withBorrowedInputs`). */
  restore(borrowed?: BorrowedObjects): ValidatedInput {
    const copies = new Map<unknown, object>()
    for (const [object, content] of this.#contents) if (!isUnchanged(object, content)) copies.set(object, emptyLike(object))
    if (copies.size > 0) this.#copyParents(copies)
    const restored = (item: unknown): unknown => copies.get(item) ?? item
    for (const [object, content] of this.#contents) {
      const copy = copies.get(object)
      if (copy === undefined) borrowed?.push([object, content])
      else fill(copy, content.map(restored), object)
    }
    return copies.size === 0 ? this.#input : { value: restored(this.#input.value), caller: restored(this.#input.caller) }
  }

  #capture(value: unknown, depth: number): void {
    if (typeof value !== 'object' || value === null || depth > depthMax || this.#contents.has(value) || largeObjects.has(value)) return
    const left = this.#itemsLeft
    const content = contentOf(value, left)
    if (content === null) return
    this.#contents.set(value, content)
    this.#itemsLeft -= content.length
    for (const item of content) this.#capture(item, depth + 1)
    if (left - this.#itemsLeft > smallItemsMax) largeObjects.add(value)
  }

  /**
   * Extends `copies` with every object that contains a copied object. The snapshot normally lists an object after its
   * parent. An object with two parents may be listed before one of them, so one reverse pass may not be enough.
   */
  #copyParents(copies: Map<unknown, object>): void {
    const childrenFirst = [...this.#contents].reverse()
    for (let known = 0; known < copies.size;) {
      known = copies.size
      for (const [object, content] of childrenFirst)
        if (!copies.has(object) && content.some((item) => copies.has(item))) copies.set(object, emptyLike(object))
    }
  }
}

/**
 * Runs `dryRun`, which must be synchronous, with restored inputs. The app's real state may refer to the objects that
 * they reuse, so the dry run's changes to those objects are undone afterwards.
 */
export function withBorrowedInputs<T>(dryRun: (borrow: (snapshot: InputSnapshot) => ValidatedInput) => T): T {
  const borrowed: BorrowedObjects = []
  try {
    return dryRun((snapshot) => snapshot.restore(borrowed))
  } finally {
    for (const [object, content] of borrowed) if (!isUnchanged(object, content)) fill(object, content, object)
  }
}

/** Returns null if the object is an instance of an unsupported class, or has more than `itemsMax` items. */
function contentOf(object: object, itemsMax: number): Content | null {
  if (Array.isArray(object)) return object.length > itemsMax ? null : object.slice()
  const kind: unknown = Object.getPrototypeOf(object)
  if (kind === Date.prototype) return [(object as Date).getTime()]
  if (kind === Set.prototype) return (object as Set<unknown>).size > itemsMax ? null : [...(object as Set<unknown>)]
  const content: unknown[] = []
  if (kind === Map.prototype) {
    if (2 * (object as Map<unknown, unknown>).size > itemsMax) return null
    for (const [name, item] of object as Map<unknown, unknown>) content.push(name, item)
    return content
  }
  if (kind !== Object.prototype && kind !== null) return null
  // Listing the names and the symbols separately takes half as long as Reflect.ownKeys.
  const names: (string | symbol)[] = Object.getOwnPropertyNames(object)
  for (const symbol of Object.getOwnPropertySymbols(object)) names.push(symbol)
  if (2 * names.length > itemsMax) {
    // Even listing the properties of a very large object is slow, so skip this object from now on.
    if (names.length > smallItemsMax) largeObjects.add(object)
    return null
  }
  for (const name of names) {
    const field = Reflect.getOwnPropertyDescriptor(object, name)
    content.push(name, field?.enumerable === true && 'value' in field ? field.value : originalField)
  }
  return content
}

function isUnchanged(object: object, content: Content): boolean {
  const current = Array.isArray(object) ? object : contentOf(object, content.length)
  if (current?.length !== content.length) return false
  for (let at = 0; at < content.length; at++) if (!Object.is(current[at], content[at])) return false
  return true
}

function emptyLike(object: object): object {
  if (Array.isArray(object)) return object.slice(0, 0)
  const kind: object | null = Object.getPrototypeOf(object)
  if (kind === Set.prototype) return new Set()
  if (kind === Map.prototype) return new Map()
  return kind === Date.prototype ? new Date(0) : Object.create(kind)
}

function fill(object: object, content: Content, original: object): void {
  const kind: unknown = Object.getPrototypeOf(object)
  if (Array.isArray(object)) {
    object.length = 0
    Object.assign(object, content, { length: content.length })
  } else if (kind === Set.prototype) {
    const set = object as Set<unknown>
    set.clear()
    for (const item of content) set.add(item)
  } else if (kind === Map.prototype) {
    const map = object as Map<unknown, unknown>
    map.clear()
    for (let at = 0; at < content.length; at += 2) map.set(content[at], content[at + 1])
  } else if (kind === Date.prototype) {
    Date.prototype.setTime.call(object, content[0] as number)
  } else fillFields(object, content, original)
}

function fillFields(object: object, content: Content, original: object): void {
  const fields = new Map(Reflect.ownKeys(original).map((name) => [name, Reflect.getOwnPropertyDescriptor(original, name)]))
  for (const name of Reflect.ownKeys(object)) Reflect.deleteProperty(object, name)
  for (let at = 0; at < content.length; at += 2) {
    const [name, value] = [content[at] as string | symbol, content[at + 1]]
    const field = value === originalField ? fields.get(name) : { value, writable: true, enumerable: true, configurable: true }
    // An assignment would not do for a property named __proto__. A sealed object allows only its value to be set.
    if (field !== undefined && !Reflect.defineProperty(object, name, field) && value !== originalField) Reflect.set(object, name, value)
  }
}
