/**
 * Validates a value with a Standard Schema, with a workaround for asynchronous zod schemas.
 *
 * Through the Standard Schema interface, zod first validates synchronously. If a check returns a promise, zod discards
 * the promise and starts again asynchronously. The check therefore runs twice, and if the discarded promise rejects,
 * the unhandled rejection terminates the user's process. To avoid this, a zod schema that is known to be asynchronous
 * is run with `safeParseAsync`.
 */
import type { StandardSchemaV1 } from '@standard-schema/spec'
import { isThenable } from '../std/async/thenable.ts'

type SchemaResult<Output> = StandardSchemaV1.Result<Output> | Promise<StandardSchemaV1.Result<Output>>

interface Zod<Output> {
  safeParseAsync(
    value: unknown,
  ): Promise<{ success: true; data: Output } | { success: false; error: { issues: readonly StandardSchemaV1.Issue[] } }>
}

/**
 * The search for async functions needs limits, because the getters of a shape can create new schemas endlessly. Only
 * the shapes below the first `uncountedDepthMax` levels are counted.
 */
const depthMax = 64
const uncountedDepthMax = 8
const shapesMax = 256

interface Search {
  readonly seen: Set<unknown>
  shapes: number
}

const isAsyncBySchema = new WeakMap<object, boolean>()

/** If the schema throws or rejects, the error is passed on unchanged. */
export function runSchema<Output>(schema: StandardSchemaV1<unknown, Output>, value: unknown): SchemaResult<Output> {
  const standard = schema['~standard']
  if (standard.vendor !== 'zod' || !('safeParseAsync' in schema)) return standard.validate(value)
  const isAsync = isAsyncBySchema.getOrInsertComputed(schema, () => hasAsyncFunction(schema, { seen: new Set(), shapes: 0 }, 0))
  if (isAsync)
    return (schema as Zod<Output>).safeParseAsync(value).then((result) => (result.success ? { value: result.data } : result.error))
  const validation = standard.validate(value)
  if (!isThenable(validation)) return validation
  // A rejected promise does not prove the schema asynchronous, because zod also returns one when a synchronous check throws.
  return validation.then((result) => {
    isAsyncBySchema.set(schema, true)
    return result
  })
}

/** Searches the internal definitions that zod 4 exposes to libraries, and those of zod 3. */
function hasAsyncFunction(part: unknown, search: Search, depth: number): boolean {
  if (typeof part === 'function') return Object.prototype.toString.call(part) === '[object AsyncFunction]'
  if (typeof part !== 'object' || part === null || search.seen.has(part) || depth > depthMax) return false
  search.seen.add(part)
  const { _zod, _def } = part as { readonly _zod?: { readonly def?: object }; readonly _def?: object }
  // Skip `defaultValue`, because its getter would call the app's code.
  const definition = (_zod?.def ?? _def ?? part) as Record<string, unknown>
  if (depth > uncountedDepthMax && 'shape' in definition && ++search.shapes > shapesMax) return false
  return Object.keys(definition).some((name) => name !== 'defaultValue' && hasAsyncFunction(definition[name], search, depth + 1))
}
