/**
 * Asks a schema. Through the Standard Schema interface zod first tries without
 * waiting, drops the promise of a check that takes time, and begins again: the check
 * runs twice, and when the first run rejects, that ends the process of the user. So a
 * schema of zod that is known to take time is asked by `safeParseAsync`.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { isThenable } from '../std/async/thenable.ts'

type SchemaResult<Output> = StandardSchemaV1.Result<Output> | Promise<StandardSchemaV1.Result<Output>>

interface Zod<Output> {
  safeParseAsync(
    value: unknown,
  ): Promise<{ success: true; data: Output } | { success: false; error: { issues: readonly StandardSchemaV1.Issue[] } }>
}

/** How deep a schema is looked into, and into how many shapes of objects below its first levels: the getters of a shape can make new schemas without end. */
const depthMax = 64
const uncountedDepthMax = 8
const shapesMax = 256

interface Search {
  readonly seen: Set<unknown>
  shapes: number
}

const isAsyncBySchema = new WeakMap<object, boolean>()

/** Throws, or rejects with, what the schema does. */
export function runSchema<Output>(schema: StandardSchemaV1<unknown, Output>, value: unknown): SchemaResult<Output> {
  const standard = schema['~standard']
  if (standard.vendor !== 'zod' || !('safeParseAsync' in schema)) return standard.validate(value)
  let isAsync = isAsyncBySchema.get(schema)
  if (isAsync === undefined) {
    isAsync = hasAsyncFunction(schema, { seen: new Set(), shapes: 0 }, 0)
    isAsyncBySchema.set(schema, isAsync)
  }
  if (isAsync)
    return (schema as Zod<Output>).safeParseAsync(value).then((result) => (result.success ? { value: result.data } : result.error))
  const validation = standard.validate(value)
  if (!isThenable(validation)) return validation
  // A promise that rejects says nothing: zod answers so for a check that throws at once, too.
  return validation.then((result) => {
    isAsyncBySchema.set(schema, true)
    return result
  })
}

/** Looks through the definitions that zod 4 shows to libraries, and those of zod 3. */
function hasAsyncFunction(part: unknown, search: Search, depth: number): boolean {
  if (typeof part === 'function') return Object.prototype.toString.call(part) === '[object AsyncFunction]'
  if (typeof part !== 'object' || part === null || search.seen.has(part) || depth > depthMax) return false
  search.seen.add(part)
  const { _zod, _def } = part as { readonly _zod?: { readonly def?: object }; readonly _def?: object }
  // The getter of a default calls code of the app.
  const definition = (_zod?.def ?? _def ?? part) as Record<string, unknown>
  if (depth > uncountedDepthMax && 'shape' in definition && ++search.shapes > shapesMax) return false
  return Object.keys(definition).some((name) => name !== 'defaultValue' && hasAsyncFunction(definition[name], search, depth + 1))
}
