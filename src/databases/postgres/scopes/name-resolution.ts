/**
 * A handler may change its role or its search path. A table's name may then refer to another table, on which the role
 * has other privileges. So each combination of a role and a search path has its own cache of table metadata.
 */
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { TableMetadataCache } from '../catalog/table-metadata-cache.ts'

export interface NameResolution {
  readonly role: string
  readonly schemas: string
  /** The settings that a prepared statement depends on. Its names and literals are resolved when it is parsed. */
  readonly parserSettings: string
}

export const nameResolutionQuery: PipelineStatement = {
  text: `select current_user::text as role, pg_catalog.current_schemas(false)::text as schemas,
  concat_ws(' ', pg_catalog.current_schemas(false), current_setting('timezone'), current_setting('datestyle'), current_setting('intervalstyle')) as parser_settings`,
  values: [],
  cacheable: true,
  rows: true,
  isAuxiliary: true,
}

export const nameResolutionOf = ({ rows: [row] }: Result): NameResolution => ({
  role: String(row?.['role']),
  schemas: String(row?.['schemas']),
  parserSettings: String(row?.['parser_settings']),
})

/** The limit applies to each database. */
const cachesMax = 256
const caches = new WeakMap<TableMetadataCache, Map<string, TableMetadataCache>>()

/** Returns the cache that replaces a database's `usual` cache. `resolution` is null if no setting may have changed. */
export function catalogFor(usual: TableMetadataCache, resolution: NameResolution | null): TableMetadataCache {
  if (resolution === null) return usual
  const known = caches.getOrInsertComputed(usual, () => new Map<string, TableMetadataCache>())
  const key = `${resolution.role}\0${resolution.schemas}`
  const cache = known.getOrInsertComputed(key, () => new TableMetadataCache())
  if (known.size > cachesMax) known.delete(known.keys().next().value as string)
  return cache
}
