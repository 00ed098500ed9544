/** A declared table, as one segment uses it. `bound-tables.ts` creates these objects. */
import type { Database } from '../../databases/contract.ts'
import type { TableCatalog, TableSchema } from '../../databases/table-contract.ts'
import type { Fallback } from '../batch/cost-accounting.ts'
import type { RelatedChange } from './cascades.ts'
import type { InsertTimes } from './insert-times.ts'

export interface BoundTable {
  /** Identifies the database, the table and the key, also across segments. */
  readonly id: string
  readonly databaseName: string
  database: Database
  readonly catalog: TableCatalog
  readonly schema: TableSchema
  /** Set if PostgreSQL declarations name the table both without a schema, as `schema` does, and with this name. */
  readonly qualifiedName: string | null
  readonly key: readonly string[]
  /** Empty if the table has none. See `id-column.ts`. */
  readonly idColumn: string
  /** True if any command of the segment may write to the table. Then reads lock their rows. */
  readonly isWritable: boolean
  /** True if the database itself keeps a transaction from missing or overwriting the rows that another transaction inserts. */
  readonly isSerializable: boolean
  /** True if reads come from the batch's snapshot. See `snapshot-check.ts`. */
  readonly readsSnapshot: boolean
  /** True if a handler may rely on a lock in one database when it uses another. See `locks-across-databases.ts`. */
  spansDatabases: boolean
  /** The columns that the database may set in any write. */
  readonly computed: readonly string[]
  /** Set if every write to this table may have side effects on any row of any table. */
  anyWriteFallback: Fallback | null
  /** Returns the fallback that the change needs if it cascades, or null. */
  cascadeFallback: (change: RelatedChange) => Fallback | null
  /** The foreign keys between this table and the segment's tables, as child, as parent or as both. */
  readonly links: ForeignKeyLink[]
  /** The columns whose default advances a sequence that another of these tables uses too. */
  readonly sharedSequenceColumns: string[]
  /** The table that reserves this table's ids, if that is another one. See `shared-sequences.ts`. */
  idSource: BoundTable | null
  /** The columns whose default advances the sequence of such a source, or of this table's own key. */
  readonly idDefaults: { readonly column: string; readonly source: BoundTable }[]
  readonly insertTimes: InsertTimes
}

export interface ForeignKeyLink {
  readonly child: BoundTable
  readonly columns: readonly string[]
  readonly parent: BoundTable
  readonly parentColumns: readonly string[]
}

/** Returns false if the locks of rows do not decide what a transaction sees. */
export const reliesOnLocks = ({ isSerializable, spansDatabases }: BoundTable): boolean => !isSerializable || spansDatabases
