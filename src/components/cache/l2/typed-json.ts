/**
 * The default serializer: JSON that also preserves Date, Map, Set, binary data, bigint, undefined, NaN, the infinities
 * and -0.
 *
 * A value that contains none of these is written as plain JSON. Any other value is written as `!` followed by JSON in
 * which each array starts with the name of its type: `!{"at":["Date",0],"ids":["Array",1,2]}`. That text is not valid
 * JSON, so this serializer can use the same id as `json`. A node that reads only plain JSON shares the namespace and
 * its invalidations, and treats such a value as a miss.
 *
 * The serializer of `node:v8` is not used, because it ignores `toJSON` and its format changes between versions of
 * Node.js.
 */
import { types } from 'node:util'
import { isBytes } from '../defensive-copies.ts'
import { json, type Serializer } from './codec.ts'

const typedPrefix = Buffer.from('!')

export const typedJson: Serializer = Object.freeze({
  id: json.id,
  write(value: unknown): Uint8Array {
    const tagger = new TypeTagger()
    const tagged = tagger.encode(value, '')
    return tagger.isNeeded ? Buffer.concat([typedPrefix, json.write(tagged)]) : json.write(value)
  },
  read: (bytes: Uint8Array): unknown => (bytes[0] === typedPrefix[0] ? restore(json.read(bytes.subarray(1))) : json.read(bytes)),
})

class TypeTagger {
  /** True if the encoded value contains something that plain JSON cannot represent. */
  isNeeded = false
  readonly #ancestors = new Set<object>()

  encode(input: unknown, name: string | number): unknown {
    const value = hasToJson(input) ? input.toJSON(String(name)) : input
    if (value === undefined) return this.#tag('undefined', [])
    if (typeof value === 'bigint') return this.#tag('bigint', [value.toString()])
    if (Object.is(value, -0)) return this.#tag('number', ['-0'])
    if (typeof value === 'number' && !Number.isFinite(value)) return this.#tag('number', [value.toString()])
    if (typeof value === 'function') return undefined
    if (typeof value !== 'object' || value === null) return value
    if (this.#ancestors.has(value)) throw new TypeError('it contains itself')
    this.#ancestors.add(value)
    const tagged = this.#encodeObject(value)
    this.#ancestors.delete(value)
    return tagged
  }

  #encodeObject(value: object): unknown {
    if (Array.isArray(value)) return ['Array', ...this.#encodeEach(value)]
    if (Object.getPrototypeOf(value) !== Object.prototype) {
      if (types.isDate(value)) return this.#tag('Date', [value.getTime()])
      if (types.isMap(value)) return this.#tag('Map', this.#encodeEach(value))
      if (types.isSet(value)) return this.#tag('Set', this.#encodeEach(value))
      if (isBytes(value)) return this.#tag(typeOfBytes(value), [bufferOf(value).toString('base64')])
      if (types.isBoxedPrimitive(value)) return value
    }
    const fields: Record<string, unknown> = { ...value }
    for (const name of Object.keys(fields)) fields[name] = this.encode(fields[name], name)
    return fields
  }

  #encodeEach(items: Iterable<unknown>): unknown[] {
    return [...items].map((item, index) => this.encode(item, index))
  }

  #tag(type: string, items: readonly unknown[]): unknown[] {
    this.isNeeded = true
    return [type, ...items]
  }
}

const hasToJson = (value: unknown): value is { toJSON(name: string): unknown } =>
  typeof value === 'object' &&
  value !== null &&
  'toJSON' in value &&
  typeof value.toJSON === 'function' &&
  !types.isDate(value) &&
  !isBytes(value)

const typeOfBytes = (bytes: object): string => (Buffer.isBuffer(bytes) ? 'Buffer' : Object.prototype.toString.call(bytes).slice(8, -1))

const bufferOf = (bytes: ArrayBufferView | ArrayBuffer): Buffer =>
  ArrayBuffer.isView(bytes) ? Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength) : Buffer.from(bytes)

function restore(tagged: unknown): unknown {
  if (typeof tagged !== 'object' || tagged === null) return tagged
  if (!Array.isArray(tagged)) {
    const fields = tagged as Record<string, unknown>
    for (const name of Object.keys(fields)) fields[name] = restore(fields[name])
    return fields
  }
  const items = tagged.slice(1).map(restore)
  switch (tagged[0]) {
    case 'Array':
      return items
    case 'undefined':
      return undefined
    case 'bigint':
      return BigInt(items[0] as string)
    case 'number':
      return Number(items[0])
    case 'Date':
      return new Date((items[0] as number | null) ?? Number.NaN)
    case 'Map':
      return new Map(items as [unknown, unknown][])
    case 'Set':
      return new Set(items)
    default:
      return restoreBytes(tagged[0], items[0] as string)
  }
}

const viewTypes = /^(DataView|(Int|Uint|Float|BigInt|BigUint)\d+(Clamped)?Array)$/

function restoreBytes(type: string, base64: string): unknown {
  // Copy the bytes into a separate ArrayBuffer, because a small Buffer is a slice of a shared pool, at an arbitrary offset.
  const { buffer } = new Uint8Array(Buffer.from(base64, 'base64'))
  if (type === 'ArrayBuffer') return buffer
  if (type === 'Buffer') return Buffer.from(buffer)
  if (!viewTypes.test(type)) throw new TypeError(`${type} is not a known type`)
  return Reflect.construct(Reflect.get(globalThis, type), [buffer])
}
