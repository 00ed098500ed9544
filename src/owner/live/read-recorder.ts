/** Records the reads of one run of a live query (`tags.ts`), in the process that runs its `load`. */
import { liveNameOf } from './live-tables.ts'
import type { Tables } from '../../app/table.ts'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import type { Condition } from '../../databases/selection-contract.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import { checkLiveSchema, type DeclaredTable } from '../tables/schemas.ts'
import { type LiveSchema, LiveSchemas } from './live-schemas.ts'
import { columnTagOf, type Equality, type Read, type Tag, tableTagOf, valueTagOf } from './tags.ts'

/** After this many values, each further read of a run depends on its whole table. */
const valuesMax = 2_000

/** Returns a function that creates the recorder for a query with these tables. That function throws 'table-invalid'. */
export function createReadRecorders(
  databases: readonly DatabaseHandle[],
  databaseOf: (name: string) => ReadDatabase,
): (tables: Tables) => Promise<ReadRecorder> {
  const schemas = new LiveSchemas(databases)
  const reading = new Map<string, Promise<LiveSchema>>()
  const schemaOf = (table: DeclaredTable): LiveSchema | Promise<LiveSchema> => {
    const known = schemas.peek(table)
    if (known !== undefined && known.schema !== null && known.expiresAt > performance.now()) return known
    const name = liveNameOf(table)
    return reading.getOrInsertComputed(name, () => schemas.read(table, databaseOf(table.database.name)).finally(() => reading.delete(name)))
  }
  return async (tables) => {
    const described = new Map<DeclaredTable, TableSchema>()
    for (const table of Object.values(tables)) described.set(table, checkLiveSchema(table, (await schemaOf(table)).schema))
    return new ReadRecorder(described)
  }
}

export class ReadRecorder {
  readonly #schemas: ReadonlyMap<DeclaredTable, TableSchema>
  /** Each `Read` as JSON text. */
  readonly #reads = new Set<string>()
  #valueCount = 0

  constructor(schemas: ReadonlyMap<DeclaredTable, TableSchema>) {
    this.#schemas = schemas
  }

  readonly record = (table: DeclaredTable, conditions: readonly Condition[]): void => {
    const tableTag = tableTagOf(table)
    const equalities: Equality[] = []
    for (const { column, operator, values } of conditions) {
      if ((operator !== '=' && operator !== 'in') || this.#valueCount + values.length > valuesMax) continue
      const schema = this.#schemas.get(table)?.columns.get(column)
      const columnTag = columnTagOf(tableTag, column, schema)
      const tags = values.map((value) => valueTagOf(schema, columnTag, value))
      if (!tags.includes(null)) equalities.push([columnTag, tags as Tag[]])
    }
    const text = JSON.stringify([tableTag, equalities] satisfies Read)
    if (!this.#reads.has(text)) for (const [, values] of equalities) this.#valueCount += values.length + 1
    this.#reads.add(text)
  }

  /** A list of `Read`, as JSON text on one line. */
  get text(): string {
    return `[${[...this.#reads].join()}]`
  }
}
