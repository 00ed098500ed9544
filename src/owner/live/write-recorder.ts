/**
 * Turns the writes of a batch into a change of the live tables (`tags.ts`). It may record too much, such as a write that
 * is rolled back, but never too little.
 *
 * A write is *hidden* if SQL, a trigger or a cascade makes it. A hidden write may change every live table of its
 * database, unless the command lists its tables in `writes`.
 */
import type { AnyCommand } from '../../app/command.ts'
import type { ColumnSchema, TableSchema } from '../../databases/table-contract.ts'
import { cascadeFrom, cascadeInto, type RelatedChange } from '../tables/cascades.ts'
import { type Binding, type PredictedRow, sharesRows } from '../tables/bound-tables.ts'
import { rowAfter, type Write, type WriteListener, type WriteShape } from '../tables/row-writes.ts'
import type { LiveTable, TableKnowledge } from './table-knowledge.ts'
import { type Change, columnTagOf, keysOf, type Tag, valueTagOf } from './tags.ts'

/** A column with more values in one batch is not covered. */
const valuesPerColumnMax = 8_192

interface CoveredColumn {
  readonly name: string
  readonly tag: Tag
  readonly values: Set<Tag>
}

export class WriteRecorder {
  readonly #knowledge: TableKnowledge
  /** By the table's tag. */
  readonly #written = new Map<Tag, Set<CoveredColumn>>()
  /** The covered columns that the writes of a shape add to. The second map is for commands with `writes`. */
  readonly #byShape = [new Map<WriteShape, Set<CoveredColumn>[]>(), new Map<WriteShape, Set<CoveredColumn>[]>()] as const
  readonly #recordedCommands = new Set<AnyCommand>()

  constructor(knowledge: TableKnowledge) {
    this.#knowledge = knowledge
  }

  /** Records what the command's SQL may have written, and the tables that it lists. */
  recordCommand(command: AnyCommand): void {
    const { databases, writes } = command.options
    if ((databases ?? writes) === undefined || this.#recordedCommands.has(command)) return
    this.#recordedCommands.add(command)
    if (writes === undefined) for (const { name } of Object.values(databases ?? {})) this.#recordDatabase(name)
    for (const listed of writes ?? []) {
      const schema = this.#knowledge.schemaOf(listed)
      // A list should have the tables that cascades reach, but those are easy to forget.
      for (const table of this.#knowledge.liveTablesIn(listed.database.name))
        if (schema === null || mayShareRows(table, schema) || mayCascade(table, schema, anyChangeOf(schema))) this.#recordTable(table)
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
    const tables = byShape.getOrInsertComputed(shape, () => this.#recordShape(shape, listsWrites))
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

  keys(): string[] {
    const change: Change = { tables: new Map(), values: new Set() }
    for (const [table, columns] of this.#written) {
      change.tables.set(
        table,
        [...columns].map(({ tag }) => tag),
      )
      for (const { values } of columns) for (const value of values) change.values.add(value)
    }
    return keysOf(change)
  }

  /** Records what all writes of this shape have in common. Returns the covered columns of the tables whose rows they name. */
  #recordShape(shape: WriteShape, listsWrites: boolean): Set<CoveredColumn>[] {
    const { schema, databaseName, anyWriteFallback } = shape.table
    const changes = relatedChangesOf(shape)
    const hasTriggers = schema.sideEffects !== null && (schema.needsOrder === true || schema.needsFallback === true)
    // A cascade fires the triggers of tables that nobody has declared.
    if (!listsWrites && (hasTriggers || changes.some((each) => cascadeFrom(schema, each) !== null))) this.#recordDatabase(databaseName)
    const isPredictable = schema.sideEffects === null || anyWriteFallback === null
    const named: Set<CoveredColumn>[] = []
    for (const table of this.#knowledge.liveTablesIn(databaseName)) {
      if (mayCascade(table, schema, changes)) this.#recordTable(table)
      else if (isPredictable && table.schema?.identity === schema.identity) named.push(this.#columnsMatching(table, schema))
      else if (mayShareRows(table, schema)) this.#recordTable(table)
    }
    return named
  }

  #columnsMatching(table: LiveTable, { columns }: TableSchema): Set<CoveredColumn> {
    const covered = this.#columnsOf(table)
    for (const column of covered) if (column.tag !== columnTagOf(table.tag, column.name, columns.get(column.name))) covered.delete(column)
    return covered
  }

  #recordDatabase(name: string): void {
    for (const table of this.#knowledge.liveTablesIn(name)) this.#recordTable(table)
  }

  #recordTable(table: LiveTable): void {
    this.#columnsOf(table).clear()
  }

  #columnsOf({ tag, columns }: LiveTable): Set<CoveredColumn> {
    return this.#written.getOrInsertComputed(tag, () => new Set(columns.map((column) => ({ ...column, values: new Set<Tag>() }))))
  }
}

const anyChangeOf = ({ columns }: TableSchema): RelatedChange[] => ['delete', [...columns.values()]]

function relatedChangesOf({ table, method, isRelated, set, added }: WriteShape): RelatedChange[] {
  // ON CONFLICT REPLACE deletes the rows that are in the way.
  if (table.schema.rewritesWrites === true) return anyChangeOf(table.schema)
  if (method === 'delete') return ['delete']
  return isRelated ? [[...set, ...added, ...table.computed.map((name) => table.schema.columns.get(name) as ColumnSchema)]] : []
}

/** Only the written schema is certain to be current. A migration may have replaced the live table, or given it a partition. */
function mayShareRows({ schema }: LiveTable, written: TableSchema): boolean {
  if (schema === null || written.isView === true || written.hasParent === true) return true
  return schema.name === written.name || schema.identity === written.identity || sharesRows(schema, written)
}

function mayCascade({ schema }: LiveTable, origin: TableSchema, changes: readonly RelatedChange[]): boolean {
  if (schema === null || schema.foreignKeys.length === 0) return false
  if (changes.some((change) => (cascadeFrom(origin, change) ?? cascadeInto([schema], origin, change)) !== null)) return true
  // MySQL may hide a key with SET NULL, through which a delete changes other rows of its own table.
  return changes.includes('delete') && cascadeInto([schema], origin, [...origin.columns.values()]) !== null
}
