/**
 * Gives each caller its own copy of the parts of a cached value that freezing cannot protect. These parts are dates,
 * maps, sets and binary data, and the arrays and plain objects that contain such a part or are not frozen. All other
 * parts of the value stay shared.
 *
 * Instances of other classes also stay shared, because a copy would lack their private fields.
 */
import { types } from 'node:util'

/** Copies one object in two phases. All copies are created first and filled afterwards, because a value can contain circular references. */
interface CopyStep {
  create(): object
  fill(copy: object, copies: readonly object[]): void
}

/** Stored in place of a mutable value. It holds a private copy, so the caller that supplied the value may modify the original. */
export class DefensiveCopies {
  readonly #steps: readonly CopyStep[]

  /** Wraps a value that a caller could modify. Returns an immutable value unchanged. */
  static of(value: unknown): unknown {
    if (!isObject(value) || value instanceof DefensiveCopies) return value
    const mutable = findMutableObjects(value)
    return mutable.length === 0 ? value : new DefensiveCopies(mutable)
  }

  private constructor(objects: readonly object[]) {
    const indexes = new Map(objects.map((object, index) => [object, index]))
    this.#steps = objects.map((object) => copyStepFor(object, indexes))
  }

  createCopy(): unknown {
    const steps = this.#steps
    const copies = steps.map((step) => step.create())
    for (let index = 0; index < steps.length; index++) steps[index]?.fill(copies[index] as object, copies)
    return copies[0]
  }
}

/** Returns what one caller receives for a stored value: a new copy if the value is mutable, otherwise the shared value. */
export const valueForReader = (stored: unknown): unknown => (stored instanceof DefensiveCopies ? stored.createCopy() : stored)

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null

/** Returns the length of the prototype chain. Prototypes cannot be compared by identity, because every JavaScript realm has its own. */
function prototypeDepth(object: object): number {
  let depth = 0
  for (let at: unknown = Object.getPrototypeOf(object); at !== null; at = Object.getPrototypeOf(at)) depth++
  return depth
}

export const isPlain = (object: object): boolean => Array.isArray(object) || prototypeDepth(object) <= 1

type Bytes = ArrayBufferView | ArrayBuffer

export const isBytes = (object: object): object is Bytes => ArrayBuffer.isView(object) || types.isArrayBuffer(object)

const isBuiltIn = (object: object): boolean =>
  isBytes(object) || ((types.isDate(object) || types.isMap(object) || types.isSet(object)) && prototypeDepth(object) === 2)

/** For a Map, each key is followed by its value. */
export function itemsOf(object: object): readonly unknown[] {
  if (Array.isArray(object)) return object
  if (types.isMap(object)) return [...object].flat()
  if (types.isSet(object)) return [...object]
  return isBytes(object) || types.isDate(object) ? [] : Object.values(object)
}

/**
 * Returns the objects that must be copied, starting with the root. The traversal is iterative, so a deeply nested value
 * cannot overflow the stack.
 */
function findMutableObjects(root: object): object[] {
  const parents = new Map<object, object[]>([[root, []]])
  const mutable = new Set<object>()
  for (const object of parents.keys()) {
    const plain = isPlain(object)
    if (!plain && !isBuiltIn(object)) continue
    if (!plain || !Object.isFrozen(object)) mutable.add(object)
    for (const item of itemsOf(object)) {
      if (isObject(item) && parents.get(item)?.push(object) === undefined) parents.set(item, [object])
    }
  }
  for (const object of mutable) for (const parent of parents.get(object) ?? []) mutable.add(parent)
  return mutable.delete(root) ? [root, ...mutable] : []
}

function copyStepFor(object: object, indexes: ReadonlyMap<unknown, number>): CopyStep {
  if (isPlain(object)) return plainStep(object, indexes)
  if (isBytes(object)) return bytesStep(copyBytes(object))
  const Constructor = Object.getPrototypeOf(object).constructor as BuiltInConstructor
  return types.isDate(object)
    ? dateStep(Constructor, object.getTime())
    : collectionStep(Constructor, types.isMap(object), plainStep(itemsOf(object), indexes))
}

type BuiltInConstructor = new (time?: number) => object

const noop = (): void => {}
const bytesStep = (bytes: Bytes): CopyStep => ({ create: () => copyBytes(bytes), fill: noop })
const dateStep = (Constructor: BuiltInConstructor, time: number): CopyStep => ({ create: () => new Constructor(time), fill: noop })

function collectionStep(Constructor: BuiltInConstructor, isMap: boolean, list: CopyStep): CopyStep {
  return {
    create: () => new Constructor(),
    fill(copy, copies) {
      const items = list.create() as unknown[]
      list.fill(items, copies)
      if (!isMap) for (const item of items) (copy as Set<unknown>).add(item)
      else for (let at = 0; at < items.length; at += 2) (copy as Map<unknown, unknown>).set(items[at], items[at + 1])
    },
  }
}

function plainStep(object: object, indexes: ReadonlyMap<unknown, number>): CopyStep {
  const prototype = Object.getPrototypeOf(object) as object | null
  const hasDefaultPrototype = prototype === Object.prototype || prototype === Array.prototype
  const isFrozen = Object.isFrozen(object)
  const isList = Array.isArray(object)
  const template = (isList ? object.slice() : { ...object }) as Record<string | number, unknown>
  // Collect the properties that a spread or `slice` omits, such as a `total` property on an array or a non-enumerable `toJSON`.
  const extraProperties = Reflect.ownKeys(object)
    .filter((name) => !Object.hasOwn(template, name))
    .map((name) => [name, Object.getOwnPropertyDescriptor(object, name) as PropertyDescriptor] as const)
  const links: { readonly name: string | number; readonly index: number }[] = []
  for (const name of isList ? object.keys() : Object.keys(template)) {
    const index = indexes.get(template[name])
    if (index === undefined) continue
    links.push({ name, index })
    // The nested object is copied separately. Clear the property, so that the original does not stay in memory too.
    template[name] = null
  }
  return {
    create: () => (Array.isArray(template) ? template.slice() : { ...template }),
    fill(copy, copies) {
      for (const { name, index } of links) (copy as typeof template)[name] = copies[index]
      for (const [name, descriptor] of extraProperties) Object.defineProperty(copy, name, descriptor)
      if (!hasDefaultPrototype) Object.setPrototypeOf(copy, prototype)
      if (isFrozen) Object.freeze(copy)
    },
  }
}

function copyBytes(bytes: Bytes): Bytes {
  if (types.isDataView(bytes)) return new DataView(bytes.buffer.slice(bytes.byteOffset, bytes.byteOffset + bytes.byteLength))
  // `Buffer.prototype.slice` returns a view instead of a copy, so use the method of `Uint8Array`.
  return ArrayBuffer.isView(bytes) ? Uint8Array.prototype.slice.call(bytes) : bytes.slice(0)
}
