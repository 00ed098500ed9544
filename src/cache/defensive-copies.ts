/**
 * What freezing cannot protect is copied for each reader: a Date, a Map, a Set, bytes, and the
 * arrays and plain objects that lead to one or are not frozen. All other parts of a value stay shared.
 *
 * Instances of other classes stay shared, too: a copy would lack their private fields.
 */
import { types } from 'node:util'

/** One object that is made anew. Those that it holds may not exist before all are made: a value can contain itself. */
interface Part {
  make(): object
  fill(made: object, all: readonly object[]): void
}

/** Stands for a value where it is kept. It has a copy of its own, so that whoever gave the value may change that, too. */
export class Copies {
  readonly #parts: readonly Part[]

  /** The value itself, when no reader could change it. */
  static of(value: unknown): unknown {
    if (!isObject(value) || value instanceof Copies) return value
    const changeable = changeableIn(value)
    return changeable.length === 0 ? value : new Copies(changeable)
  }

  private constructor(objects: readonly object[]) {
    const places = new Map(objects.map((object, place) => [object, place]))
    this.#parts = objects.map((object) => partOf(object, places))
  }

  next(): unknown {
    const parts = this.#parts
    const all = parts.map((part) => part.make())
    for (let place = 0; place < parts.length; place++) parts[place]?.fill(all[place] as object, all)
    return all[0]
  }
}

/** What one reader gets of a value that is kept. */
export const handedOut = (kept: unknown): unknown => (kept instanceof Copies ? kept.next() : kept)

const isObject = (value: unknown): value is object => typeof value === 'object' && value !== null

/** Every realm has prototypes of its own, so they are counted. */
function depthOf(object: object): number {
  let depth = 0
  for (let at: unknown = Object.getPrototypeOf(object); at !== null; at = Object.getPrototypeOf(at)) depth++
  return depth
}

export const isPlain = (object: object): boolean => Array.isArray(object) || depthOf(object) <= 1

type Bytes = ArrayBufferView | ArrayBuffer

export const isBytes = (object: object): object is Bytes => ArrayBuffer.isView(object) || types.isArrayBuffer(object)

const isBuiltIn = (object: object): boolean =>
  isBytes(object) || ((types.isDate(object) || types.isMap(object) || types.isSet(object)) && depthOf(object) === 2)

/** What an object holds; of a Map each key, then its value. */
export function itemsOf(object: object): readonly unknown[] {
  if (Array.isArray(object)) return object
  if (types.isMap(object)) return [...object].flat()
  if (types.isSet(object)) return [...object]
  return isBytes(object) || types.isDate(object) ? [] : Object.values(object)
}

/** The root first. With lists of its own, so that a deep value does not end the stack. */
function changeableIn(root: object): object[] {
  const holders = new Map<object, object[]>([[root, []]])
  const changeable = new Set<object>()
  for (const object of holders.keys()) {
    const plain = isPlain(object)
    if (!plain && !isBuiltIn(object)) continue
    if (!plain || !Object.isFrozen(object)) changeable.add(object)
    for (const item of itemsOf(object)) {
      if (isObject(item) && holders.get(item)?.push(object) === undefined) holders.set(item, [object])
    }
  }
  for (const object of changeable) for (const holder of holders.get(object) ?? []) changeable.add(holder)
  return changeable.delete(root) ? [root, ...changeable] : []
}

function partOf(object: object, places: ReadonlyMap<unknown, number>): Part {
  if (isPlain(object)) return plainPart(object, places)
  if (isBytes(object)) return bytesPart(copyOfBytes(object))
  const Kind = Object.getPrototypeOf(object).constructor as BuiltIn
  return types.isDate(object)
    ? datePart(Kind, object.getTime())
    : collectionPart(Kind, types.isMap(object), plainPart(itemsOf(object), places))
}

type BuiltIn = new (time?: number) => object

const nothing = (): void => {}
const bytesPart = (bytes: Bytes): Part => ({ make: () => copyOfBytes(bytes), fill: nothing })
const datePart = (Kind: BuiltIn, time: number): Part => ({ make: () => new Kind(time), fill: nothing })

function collectionPart(Kind: BuiltIn, isMap: boolean, list: Part): Part {
  return {
    make: () => new Kind(),
    fill(made, all) {
      const items = list.make() as unknown[]
      list.fill(items, all)
      if (!isMap) for (const item of items) (made as Set<unknown>).add(item)
      else for (let at = 0; at < items.length; at += 2) (made as Map<unknown, unknown>).set(items[at], items[at + 1])
    },
  }
}

function plainPart(object: object, places: ReadonlyMap<unknown, number>): Part {
  const prototype = Object.getPrototypeOf(object) as object | null
  const isUsual = prototype === Object.prototype || prototype === Array.prototype
  const isFrozen = Object.isFrozen(object)
  const isList = Array.isArray(object)
  const model = (isList ? object.slice() : { ...object }) as Record<string | number, unknown>
  // What a spread or a slice leaves out, such as the `total` of a list or a hidden `toJSON`.
  const others = Reflect.ownKeys(object)
    .filter((name) => !Object.hasOwn(model, name))
    .map((name) => [name, Object.getOwnPropertyDescriptor(object, name) as PropertyDescriptor] as const)
  const links: { readonly name: string | number; readonly place: number }[] = []
  for (const name of isList ? object.keys() : Object.keys(model)) {
    const place = places.get(model[name])
    if (place === undefined) continue
    links.push({ name, place })
    // Else the original would stay in memory beside its copy.
    model[name] = null
  }
  return {
    make: () => (Array.isArray(model) ? model.slice() : { ...model }),
    fill(made, all) {
      for (const { name, place } of links) (made as typeof model)[name] = all[place]
      for (const [name, descriptor] of others) Object.defineProperty(made, name, descriptor)
      if (!isUsual) Object.setPrototypeOf(made, prototype)
      if (isFrozen) Object.freeze(made)
    },
  }
}

function copyOfBytes(bytes: Bytes): Bytes {
  if (types.isDataView(bytes)) return new DataView(bytes.buffer.slice(bytes.byteOffset, bytes.byteOffset + bytes.byteLength))
  // The `slice` of a Buffer is no copy.
  return ArrayBuffer.isView(bytes) ? Uint8Array.prototype.slice.call(bytes) : bytes.slice(0)
}
