/**
 * Binds each declared table to its database and schema, for one segment. All declarations of a table with the same key
 * columns share one `BoundTable`, and therefore one row cache. A later segment with the same commands takes over the
 * tables, once nothing of the earlier segment can use them any more.
 */
import { isDate } from 'node:util/types'
import type { AnyCommand } from '../../app/command.ts'
import type { Database, Row } from '../../databases/contract.ts'
import { preciseIsoText } from '../../std/precise-dates.ts'
import { type ColumnSchema, type Predicted, type TableSchema, unknown } from '../../databases/table-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Fallback } from '../batch/cost-accounting.ts'
import type { BoundTable, ForeignKeyLink } from './bound-table.ts'
import { cascadeFrom, cascadeInto } from './cascades.ts'
import { idColumnOf } from './id-column.ts'
import type { InsertTimes } from './insert-times.ts'
import { markIfSpanning, preparedWaitOf } from './locks-across-databases.ts'
import type { DeclaredTable, TableSchemas } from './schemas.ts'
import { linkSequences } from './shared-sequences.ts'

export interface Binding {
  readonly name: string
  readonly declared: DeclaredTable
  readonly table: BoundTable
  readonly command: AnyCommand
}

/** A row in memory, with the column values that the database is predicted to store. */
export type PredictedRow = Readonly<Record<string, Predicted>>

export class BoundTables {
  /** The times of the tables that have a time default. See `insert-times.ts`. */
  readonly insertTimes: readonly InsertTimes[]
  readonly hasGuardedTimes: boolean
  /** True if a trigger may insert a row that gets an id from `nextId`. See `reserved-ids.ts`. */
  readonly triggerMayTakeId: boolean
  readonly #unbatchedFallback: Fallback | null
  readonly #tables: readonly BoundTable[]
  readonly #byDatabase: readonly { readonly tables: readonly [BoundTable, ...BoundTable[]]; readonly schemas: readonly TableSchema[] }[]
  /** A command with a misdeclared table has its error here. */
  readonly #bindings: ReadonlyMap<AnyCommand, readonly Binding[] | HeadraceError>

  private constructor(tables: readonly BoundTable[], bindings: ReadonlyMap<AnyCommand, readonly Binding[] | HeadraceError>) {
    this.insertTimes = tables.filter(({ schema: { timeDefaults = [] } }) => timeDefaults.length > 0).map((table) => table.insertTimes)
    this.hasGuardedTimes = tables.some(({ schema }) => schema.timeDefaults?.[0]?.isGuarded === true)
    this.triggerMayTakeId =
      tables.some(({ schema }) => schema.autoIncrement !== undefined) &&
      tables.some(({ schema }) => (schema.sideEffects ?? schema.cascades) !== null)
    this.#unbatchedFallback = unbatchedFallbackOf(tables)
    // A fixed order keeps the text of the statement the same, so that the server can reuse its plan.
    const schemasOf = (own: readonly BoundTable[]) => own.map(({ schema }) => schema).sort((a, b) => (a.name < b.name ? -1 : 1))
    this.#byDatabase = [...Map.groupBy(tables, ({ databaseName }) => databaseName).values()].map((own) => ({
      tables: own,
      schemas: schemasOf(own),
    }))
    this.#tables = tables
    this.#bindings = bindings
  }

  get awaitPrepared(): (() => Promise<unknown>) | null {
    return preparedWaitOf(this.#tables)
  }

  /** Binds the tables that an earlier segment has left to this batch. */
  takeOver(batch: Batch): this {
    for (const { tables } of this.#byDatabase) {
      const database = batch.database(tables[0].databaseName)
      for (const table of tables) table.database = database
    }
    return this
  }

  /** False if a declaration is wrong, because the table may be corrected at any time. */
  get isReusable(): boolean {
    return ![...this.#bindings.values()].some((each) => HeadraceError.is(each))
  }

  /** Commands that run alone may change their role with SQL, or with a trigger before a read. */
  static async of(schemas: TableSchemas, batch: Batch, commands: ReadonlySet<AnyCommand>, runAlone: boolean): Promise<BoundTables> {
    const databases = new Map<string, Database>()
    const described = new Map<DeclaredTable, DescribedTable>()
    const bindings = new Map<AnyCommand, readonly Binding[] | HeadraceError>()
    for (const command of commands) {
      try {
        for (const declared of Object.values(command.options.tables ?? {})) {
          const database = databases.getOrInsertComputed(declared.database.name, () => batch.database(declared.database.name))
          const schema = await schemas.of(declared, database, runAlone)
          described.set(declared, {
            declared,
            database,
            catalog: schemas.catalogOf(declared),
            schema,
            insertTimes: schemas.insertTimesOf(declared, schema),
          })
        }
      } catch (error) {
        if (!HeadraceError.is(error) || error.code !== 'table-invalid') throw error
        bindings.set(command, error)
      }
    }
    const bound = bind([...described.values()])
    for (const command of commands) {
      if (bindings.has(command)) continue
      const named = Object.entries(command.options.tables ?? {})
      const own = named.map(([name, declared]) => ({ name, declared, table: bound.get(declared) as BoundTable, command }))
      bindings.set(command, own)
      markIfSpanning(own.map(({ table }) => table))
    }
    return new BoundTables([...new Set(bound.values())], bindings)
  }

  /** Returns the reason if the command cannot be batched. The row cache does not know which writes change a view. */
  unbatchedFallbackOf(command: AnyCommand): Fallback | null {
    const bindings = this.#bindings.get(command) ?? []
    const view = HeadraceError.is(bindings)
      ? undefined
      : bindings.find(({ declared, table }) => declared.keyColumns.length > 0 && table.schema.isView === true)
    return this.#unbatchedFallback ?? (view === undefined ? null : { reason: 'view', table: view.declared.name, detail: null })
  }

  /** Throws 'table-invalid' if the command has a misdeclared table. */
  bindingsOf(command: AnyCommand): readonly Binding[] {
    const bindings = this.#bindings.get(command) ?? []
    if (HeadraceError.is(bindings)) throw bindings
    return bindings
  }

  /**
   * Rejects with 'sql-conflict' if a table has been altered since its schema was read. Call it after the segment's last
   * statement.
   */
  verify(): Promise<unknown> {
    return Promise.all(
      this.#byDatabase.map(async ({ tables, schemas }) => {
        const clock = await tables[0].catalog.verify(tables[0].database, schemas)
        if (clock !== undefined) for (const { insertTimes } of tables) insertTimes.advance(clock)
      }),
    )
  }
}

function unbatchedFallbackOf(tables: readonly BoundTable[]): Fallback | null {
  for (const { schema, isWritable, qualifiedName } of tables) {
    // See `ambiguousNameError`.
    if (qualifiedName !== null && tables.some((each) => each.schema.changesSettings === true))
      return { reason: 'two-keys', table: schema.name, detail: null }
    const fallback = (detail: string): Fallback => ({ reason: 'side-effects', table: schema.name, detail })
    if (schema.readHasEffects === true) return fallback('has a policy that may write or change a setting')
    if (schema.readsLastId === true && isWritable) return fallback('has a default or a check that reads the last generated id')
  }
  return null
}

interface DescribedTable extends Pick<BoundTable, 'database' | 'catalog' | 'schema' | 'insertTimes'> {
  readonly declared: DeclaredTable
}

function bind(described: readonly DescribedTable[]): Map<DeclaredTable, BoundTable> {
  const bound = new Map<DeclaredTable, BoundTable>()
  for (const ofDatabase of Map.groupBy(described, ({ database }) => database).values()) {
    const tables: BoundTable[] = []
    const schemas = ofDatabase.map(({ schema }) => schema)
    const withPolicy = ofDatabase.find(
      ({ schema, declared }) => schema.readsOtherRows === true && declared.options.triggersSet === undefined,
    )
    for (const ofTable of Map.groupBy(ofDatabase, ({ schema }) => schema.identity).values()) {
      // A declaration without key columns allows only inserts, so it can share the row cache of any other declaration.
      const anyKey = ofTable.find(({ declared }) => declared.keyColumns.length > 0)?.declared.keyColumns ?? []
      const isWritten = ofTable.some(({ declared }) => declared.options.readOnly !== true)
      // A locking read sees only the rows that the policies let the account update. So it cannot serve a `readOnly` declaration.
      // Most views cannot be locked at all.
      const locks = ({ declared, schema }: DescribedTable): boolean =>
        schema.hasRowSecurity === true || schema.isView === true ? declared.options.readOnly !== true : isWritten
      const keyOf = ({ declared: { keyColumns } }: DescribedTable): readonly string[] => (keyColumns.length > 0 ? keyColumns : anyKey)
      const byKey = Map.groupBy(ofTable, (each) => `${locks(each)} ${keyOf(each)}`)
      for (const same of byKey.values()) {
        const table = boundTable(same, keyOf(same[0]), locks(same[0]))
        const { name } = table.schema
        if (byKey.size > 1 || ofDatabase.some(({ schema }) => sharesRows(schema, table.schema)))
          table.anyWriteFallback ??= { reason: 'two-keys', table: name, detail: null }
        if (withPolicy !== undefined)
          table.anyWriteFallback ??= { reason: 'side-effects', table: withPolicy.schema.name, detail: 'has a policy that reads other rows' }
        if (table.catalog.hidesChildTables === true) table.cascadeFallback = (change) => cascadeInto(schemas, table.schema, change)
        tables.push(table)
        for (const { declared } of same) bound.set(declared, table)
      }
    }
    linkForeignKeys(tables)
    linkSequences(tables)
  }
  return bound
}

export const sharesRows = (a: TableSchema, b: TableSchema): boolean =>
  a.descendants?.includes(b.identity) === true || b.descendants?.includes(a.identity) === true

function boundTable(same: readonly [DescribedTable, ...DescribedTable[]], key: readonly string[], isWritable: boolean): BoundTable {
  const { engine, options } = same[0].declared.database
  const [plain, qualified] = [false, true].map((hasSchema) =>
    same.find(({ schema }) => engine === 'postgres' && schema.name.includes('.') === hasSchema),
  )
  const { declared, database, catalog, schema, insertTimes } = plain ?? same[0]
  const readsSnapshot = (options['isolation'] ?? 'read committed') !== 'read committed'
  const writers = same.map(({ declared }) => declared.options).filter(({ readOnly }) => readOnly !== true)
  const computed = writers.flatMap(({ triggersSet = [] }) => triggersSet)
  for (const { name, isComputed } of schema.columns.values()) if (isComputed) computed.push(name)
  const hasSideEffects =
    schema.sideEffects !== null && writers.some(({ triggersSet }) => triggersSet === undefined || schema.needsFallback === true)
  const anyWriteFallback: Fallback | null = hasSideEffects
    ? { reason: 'side-effects', table: schema.name, detail: schema.sideEffects }
    : null
  const id = JSON.stringify([declared.database.name, schema.identity, key, isWritable])
  return {
    id,
    databaseName: declared.database.name,
    database,
    catalog,
    schema,
    qualifiedName: plain === undefined ? null : (qualified?.schema.name ?? null),
    key,
    idColumn: idColumnOf(schema, key),
    isWritable,
    isSerializable: engine === 'sqlite' || readsSnapshot,
    readsSnapshot,
    spansDatabases: false,
    computed,
    anyWriteFallback,
    cascadeFallback: (change) => cascadeFrom(schema, change),
    links: [],
    sharedSequenceColumns: [],
    idSource: null,
    idDefaults: [],
    insertTimes,
  }
}

/** Links by table name, ignoring the database schema. A false link only prevents some writes from being reordered. */
function linkForeignKeys(tables: readonly BoundTable[]): void {
  for (const child of tables) {
    for (const { parent: name, columns, parentColumns } of child.schema.foreignKeys) {
      for (const parent of tables) {
        if (!`.${parent.schema.name.toLowerCase()}`.endsWith(`.${name.toLowerCase()}`)) continue
        const found: ForeignKeyLink = { child, columns, parent, parentColumns: parentColumns ?? parent.schema.primaryKey }
        for (const table of new Set([child, parent])) table.links.push(found)
      }
    }
  }
}

/**
 * Returns a string id that two rows share if and only if they are equal in these columns. Returns null if only the
 * database can compare the values.
 */
export function idOf({ schema }: BoundTable, columns: readonly string[], row: PredictedRow): string | null {
  let id: string | null = null
  for (const name of columns) {
    const part = foldedValue(schema.columns.get(name), row[name])
    if (part === null) return null
    // The zero character is a safe separator, because no normalized column value contains it.
    id = id === null ? part : `${id}\0${part}`
  }
  return id
}

/** Two rows share this string if and only if their values are literally the same. It never equals a result of `idOf`. */
export function spellingOf(columns: readonly string[], row: Row): string {
  const parts = columns.map((name) => [name, typeof row[name], textOf(row[name])])
  return `${'\0'.repeat(columns.length)}${JSON.stringify(parts)}`
}

/** Returns the row's id, or the spelling of its key if only the database can compare that. */
export const nameOf = (table: BoundTable, row: PredictedRow, id = idOf(table, table.key, row)): string =>
  id ?? spellingOf(table.key, row as Row)

/** Returns a text that two values share if and only if they are literally the same. */
export const literalOf = (value: unknown): string =>
  typeof value === 'string' ? JSON.stringify(value) : `${typeof value} ${textOf(value)}`

function textOf(value: unknown): string {
  if (typeof value !== 'object') return String(value)
  if (isDate(value)) return preciseIsoText(value)
  return value instanceof Uint8Array ? Buffer.from(value).toString('hex') : JSON.stringify(value)
}

export function foldedValue(column: ColumnSchema | undefined, value: Predicted | undefined): string | null {
  if (column === undefined || value === undefined || value === null || value === unknown) return null
  // A key that violates a constraint of its column has no id. Otherwise the cache would hold a row whose key is unknown.
  const stored = column.store(value)
  return stored === unknown || stored === null ? null : column.type.fold(stored)
}
