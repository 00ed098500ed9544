/**
 * Turns the writes of a batch into a change of the live tables (`tags.ts`). It may record too much, such as a write that
 * is rolled back, but never too little.
 *
 * A write is *hidden* if SQL, a trigger or a cascade makes it. A hidden write may change every live table of its
 * database, unless the command lists its tables in `writes`.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { Definition } from '../../app/definition.ts'
import { liveTablesOf } from './live-tables.ts'
import type { ColumnSchema, TableSchema } from '../../databases/table-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import { type Command, databasesOf } from '../command.ts'
import { cascadeFrom, cascadeInto, type RelatedChange } from '../tables/cascades.ts'
import { type Binding, type PredictedRow, sharesRows } from '../tables/declared-table-registry.ts'
import { rowAfter, type Write, type WriteListener, type WriteShape } from '../tables/row-writes.ts'
import type { DeclaredTable } from '../tables/schemas.ts'
import { LiveSchemas } from './live-schemas.ts'
import { type Change, keysOf, type Tag, tableTagOf, tagOf, tagsPerKeyMax, valueTagOf } from './tags.ts'

/** A column with more values in one batch is not covered. */
const valuesPerColumnMax = 8_192

interface LiveTable {
  readonly declared: DeclaredTable
  readonly tag: Tag
  schema: TableSchema | null
  columns: readonly { readonly name: string; readonly tag: Tag }[]
}

/** Knows the live tables of an app for as long as its owner runs. */
export class LiveTables {
  readonly #schemas: LiveSchemas
  readonly #byDatabase: ReadonlyMap<string, readonly LiveTable[]>
  /** By database: the live tables, and the tables that commands list in `writes`. */
  readonly #described: ReadonlyMap<string, readonly DeclaredTable[]>
  /** By database: when the first of these schemas expires. */
  readonly #expiresAt = new Map<string, number>()

  constructor({ queries, commands, databases }: Pick<Definition, 'queries' | 'commands' | 'databases'>) {
    const live = liveTablesOf(queries)
    const tables = live.map((declared): LiveTable => ({ declared, tag: tableTagOf(declared), schema: null, columns: [] }))
    const listed = [...commands.values()].flatMap(({ options }) => options.writes ?? [])
    this.#schemas = new LiveSchemas(databases)
    this.#byDatabase = groupBy(tables, ({ declared }) => declared.database.name)
    this.#described = groupBy([...live, ...listed], ({ database }) => database.name)
  }

  /** Returns null if none of the batch's databases has a live table. */
  record(batch: Batch, segments: readonly (readonly Command[])[]): Promise<WriteRecorder> | WriteRecorder | null {
    if (this.#byDatabase.size === 0) return null
    const used = databasesOf(segments.flat()).filter((name) => this.#byDatabase.has(name))
    if (used.length === 0) return null
    const recorder = new WriteRecorder(this.#byDatabase, this.#schemas)
    const now = performance.now()
    const due = used.filter((name) => (this.#expiresAt.get(name) ?? 0) <= now)
    return due.length === 0 ? recorder : this.#refresh(batch, due, now).then(() => recorder)
  }

  /** Reads all missing schemas, but only one expired schema of each database, so that no batch waits for long. */
  async #refresh(batch: Batch, databases: readonly string[], now: number): Promise<void> {
    const schemas = this.#schemas
    for (const name of databases) {
      const described = this.#described.get(name) ?? []
      const expired = described.find((table) => (schemas.peek(table)?.expiresAt ?? 0) <= now)
      for (const table of described)
        if (table === expired || schemas.peek(table) === undefined) await schemas.read(table, batch.database(name))
      for (const table of this.#byDatabase.get(name) ?? []) {
        const { schema = null, indexed = [] } = schemas.peek(table.declared) ?? {}
        table.schema = schema
        table.columns = indexed.slice(0, tagsPerKeyMax - 1).map((column) => ({ name: column, tag: tagOf(column, table.tag) }))
      }
      this.#expiresAt.set(name, Math.min(...described.map((table) => schemas.peek(table)?.expiresAt ?? 0)))
    }
  }
}

interface CoveredColumn {
  readonly name: string
  readonly tag: Tag
  readonly values: Set<Tag>
}

/** Records the writes of one attempt of a batch. */
export class WriteRecorder {
  readonly #byDatabase: ReadonlyMap<string, readonly LiveTable[]>
  readonly #schemas: LiveSchemas
  readonly #written = new Map<LiveTable, Set<CoveredColumn>>()
  /** The covered columns that the writes of a shape add to. The second map is for commands with `writes`. */
  readonly #byShape = [new Map<WriteShape, Set<CoveredColumn>[]>(), new Map<WriteShape, Set<CoveredColumn>[]>()] as const
  readonly #recordedCommands = new Set<AnyCommand>()

  constructor(byDatabase: ReadonlyMap<string, readonly LiveTable[]>, schemas: LiveSchemas) {
    this.#byDatabase = byDatabase
    this.#schemas = schemas
  }

  /** Records what the command's SQL may have written, and the tables that it lists. */
  recordCommand(command: AnyCommand): void {
    const { databases, writes } = command.options
    if ((databases ?? writes) === undefined || this.#recordedCommands.has(command)) return
    this.#recordedCommands.add(command)
    if (writes === undefined) for (const { name } of Object.values(databases ?? {})) this.#recordDatabase(name)
    for (const listed of writes ?? []) {
      const schema = this.#schemas.peek(listed)?.schema ?? null
      for (const table of this.#byDatabase.get(listed.database.name) ?? [])
        if (
          schema === null ||
          mayShareRows(table, schema) ||
          mayCascade(table, schema, 'delete') ||
          mayCascade(table, schema, [...schema.columns.values()])
        )
          this.#recordTable(table)
    }
  }

  /** Records that a policy may write when the command reads one of these tables. */
  recordReads({ options }: AnyCommand, bindings: readonly Binding[]): void {
    if (options.writes !== undefined) return
    for (const { table } of bindings) if (table.schema.readHasEffects === true) this.#recordDatabase(table.databaseName)
  }

  listenerFor(command: AnyCommand): WriteListener {
    return (write, before) => this.#recordWrite(write, before, command.options.writes !== undefined)
  }

  #recordWrite(write: Write, before: PredictedRow | null | undefined, listsWrites: boolean): void {
    const { shape, values } = write
    const byShape = this.#byShape[listsWrites ? 1 : 0]
    let tables = byShape.get(shape)
    if (tables === undefined) {
      tables = this.#recordShape(shape, listsWrites)
      byShape.set(shape, tables)
    }
    if (tables.length === 0) return
    const { table, method } = shape
    const old = method === 'insert' ? null : before
    // Of a row that nobody has read, only the key is known.
    const rows = old === undefined ? [Object.fromEntries(table.key.map((name) => [name, values[name]]))] : [old, rowAfter(write, old)]
    for (const columns of tables)
      for (const column of columns)
        for (const row of rows) {
          // No equality matches a null.
          if (row === null || row[column.name] === null) continue
          const tag = valueTagOf(table.schema.columns.get(column.name), column.tag, row[column.name])
          if (tag === null || column.values.add(tag).size > valuesPerColumnMax) columns.delete(column)
        }
  }

  /** Returns the keys that carry the change. */
  keys(): string[] {
    const change: Change = { tables: new Map(), values: new Set() }
    for (const [{ tag }, columns] of this.#written) {
      change.tables.set(tag, change.tables.has(tag) ? [] : [...columns].map((column) => column.tag))
      for (const { values } of columns) for (const value of values) change.values.add(value)
    }
    return keysOf(change)
  }

  /** Records what all writes of this shape have in common. Returns the covered columns of the tables whose rows they name. */
  #recordShape(shape: WriteShape, listsWrites: boolean): Set<CoveredColumn>[] {
    const { schema, databaseName, anyWriteFallback } = shape.table
    const change = relatedChangeOf(shape)
    const hasTriggers = schema.sideEffects !== null && (schema.needsOrder === true || schema.needsFallback === true)
    // A cascade fires the triggers of tables that nobody has declared.
    if (!listsWrites && (hasTriggers || (change !== null && cascadeFrom(schema, change) !== null))) this.#recordDatabase(databaseName)
    const isPredictable = schema.sideEffects === null || anyWriteFallback === null
    const named: Set<CoveredColumn>[] = []
    for (const table of this.#byDatabase.get(databaseName) ?? []) {
      if (change !== null && mayCascade(table, schema, change)) this.#recordTable(table)
      else if (isPredictable && table.schema?.identity === schema.identity) named.push(this.#columnsOf(table))
      else if (mayShareRows(table, schema)) this.#recordTable(table)
    }
    return named
  }

  #recordDatabase(name: string): void {
    for (const table of this.#byDatabase.get(name) ?? []) this.#recordTable(table)
  }

  #recordTable(table: LiveTable): void {
    this.#columnsOf(table).clear()
  }

  #columnsOf(table: LiveTable): Set<CoveredColumn> {
    const columns = this.#written.get(table) ?? new Set(table.columns.map(({ name, tag }) => ({ name, tag, values: new Set<Tag>() })))
    this.#written.set(table, columns)
    return columns
  }
}

function relatedChangeOf({ table, method, isRelated, set, added }: WriteShape): RelatedChange | null {
  if (!isRelated) return null
  return method === 'delete' ? method : [...set, ...added, ...table.computed.map((name) => table.schema.columns.get(name) as ColumnSchema)]
}

/** Equal names count too, because a migration may have replaced the table since its schema was read. */
const mayShareRows = ({ schema }: LiveTable, written: TableSchema): boolean =>
  schema === null || schema.name === written.name || schema.identity === written.identity || sharesRows(schema, written)

function mayCascade({ schema }: LiveTable, origin: TableSchema, change: RelatedChange): boolean {
  if (schema === null || schema.foreignKeys.length === 0) return false
  return (cascadeFrom(origin, change) ?? cascadeInto([schema], origin, change)) !== null
}
