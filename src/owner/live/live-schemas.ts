/** Reads and caches the schemas that tags are computed from. A schema is read again after a minute, so a migration needs no restart. */
import { liveNameOf } from './live-tables.ts'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import { type DeclaredTable, TableSchemas } from '../tables/schemas.ts'

export const schemaFreshMs = 60_000

export interface LiveSchema {
  /** Null if the table does not exist. */
  readonly schema: TableSchema | null
  /** The columns of the table's indexes. */
  readonly indexed: readonly string[]
  /** On the monotonic clock. */
  readonly expiresAt: number
}

export class LiveSchemas {
  readonly #catalogs: TableSchemas
  readonly #byName = new Map<string, LiveSchema>()

  constructor(databases: readonly DatabaseHandle[]) {
    this.#catalogs = new TableSchemas(databases)
  }

  /** Returns the schema that was read last, even if it has expired. */
  peek(table: DeclaredTable): LiveSchema | undefined {
    return this.#byName.get(liveNameOf(table))
  }

  async read(table: DeclaredTable, database: ReadDatabase): Promise<LiveSchema> {
    const catalog = this.#catalogs.catalogOf(table)
    const schema = await catalog.describe(database, table.name)
    const { indexes = [] } = (schema && (await catalog.indexesOf?.(database, table.name))) ?? {}
    const names = [...(schema?.uniqueKeys.flat() ?? []), ...indexes.flatMap(({ columns }) => columns)]
    const indexed = [...new Set(names)].filter((name) => schema?.columns.has(name))
    const read = { schema, indexed, expiresAt: performance.now() + schemaFreshMs }
    this.#byName.set(liveNameOf(table), read)
    return read
  }
}
