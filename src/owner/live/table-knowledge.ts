/**
 * What an owner knows about the live tables, and about the tables that commands list in `writes`. Until it has read a
 * table's schema, any write to the database may change that table.
 *
 * On a server, the schemas are read beside the batches, because another program's lock on a live table must not stop the
 * commands on other tables.
 */
import type { Definition } from '../../app/definition.ts'
import type { DatabaseHandle, ReadDatabase } from '../../databases/contract.ts'
import { serverDatabaseOf } from '../../databases/server-database.ts'
import type { TableSchema } from '../../databases/table-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { type Command, databasesOf } from '../command-state.ts'
import type { DeclaredTable } from '../tables/schemas.ts'
import { LiveSchemas, schemaFreshMs } from './live-schemas.ts'
import { liveTablesOf } from './live-tables.ts'
import { columnTagOf, type Tag, tableTagOf } from './tags.ts'

/** The first batch on a database, and the first after a pause, waits this long for the schemas. */
const firstWaitMsMax = 2_000
const retryMs = 5_000

export interface LiveTable {
  readonly tag: Tag
  readonly schema: TableSchema | null
  /** The columns that a change may cover. */
  readonly columns: readonly { readonly name: string; readonly tag: Tag }[]
}

/** The handles with one URL share this. */
interface KnownDatabase {
  readonly live: readonly DeclaredTable[]
  readonly listed: readonly DeclaredTable[]
  tables: readonly LiveTable[]
  /** The live tables under other URLs of the database. Those may have another search path, so these tables have no schema here. */
  readonly ofOtherUrls: readonly LiveTable[]
  /** On the monotonic clock. Infinite while the schemas are being read. */
  dueAt: number
}

/** One database may be reached through several hosts and ports, such as those of a pooler. So only its name counts. */
function locationOf(handle: DatabaseHandle): unknown {
  const location = serverDatabaseOf(handle)
  return typeof location === 'string' && URL.canParse(location) ? `${handle.engine} ${new URL(location).pathname}` : location
}

const isIn = (handles: readonly DatabaseHandle[]) => (table: DeclaredTable) => handles.some(({ name }) => name === table.database.name)

export class TableKnowledge {
  readonly #schemas: LiveSchemas
  /** By the name of a handle. */
  readonly #databases = new Map<string, KnownDatabase>()

  constructor({ queries, commands, databases }: Pick<Definition, 'queries' | 'commands' | 'databases'>) {
    this.#schemas = new LiveSchemas(databases)
    const listed = new Set([...commands.values()].flatMap(({ options }) => options.writes ?? []))
    const live = liveTablesOf(queries)
    for (const ofDatabase of Map.groupBy(databases, locationOf).values()) {
      if (!live.some(isIn(ofDatabase))) continue
      for (const handles of Map.groupBy(ofDatabase, serverDatabaseOf).values()) {
        const here = { live: live.filter(isIn(handles)), listed: [...listed].filter(isIn(handles)) }
        const others = live.filter(isIn(ofDatabase.filter((handle) => !handles.includes(handle))))
        const [tables, ofOtherUrls] = [here.live.map(this.#liveTableOf, this), others.map(this.#liveTableOf, this)]
        const known = { ...here, tables, ofOtherUrls, dueAt: Number.NEGATIVE_INFINITY }
        for (const { name } of handles) this.#databases.set(name, known)
      }
    }
  }

  get hasLiveTables(): boolean {
    return this.#databases.size > 0
  }

  liveTablesIn(database: string): readonly LiveTable[] {
    const known = this.#databases.get(database)
    return known === undefined ? [] : [...known.tables, ...known.ofOtherUrls]
  }

  schemaOf(table: DeclaredTable): TableSchema | null {
    return this.#schemas.peek(table)?.schema ?? null
  }

  /** Starts to read the schemas that are due. Returns what the batch must wait for. */
  refresh(batch: Batch, commands: readonly Command[]): Promise<unknown>[] {
    const waits: Promise<unknown>[] = []
    for (const name of databasesOf(commands)) {
      const known = this.#databases.get(name)
      if (known === undefined || known.dueAt > performance.now()) continue
      const [isFirst, beside] = [performance.now() - known.dueAt > retryMs, batch.committed?.(name)]
      const reading = this.#read(known, beside ?? batch.database(name))
      if (beside === undefined) waits.push(reading)
      else if (isFirst) waits.push(withTimeout(reading, firstWaitMsMax, () => undefined))
    }
    return waits
  }

  /** Never rejects. */
  async #read(known: KnownDatabase, database: ReadDatabase): Promise<void> {
    known.dueAt = Number.POSITIVE_INFINITY
    let isComplete = true
    for (const table of new Set([...known.live, ...known.listed])) {
      const read = await this.#schemas.read(table, database).catch(() => null)
      isComplete &&= read !== null && read.schema !== null
      known.tables = known.live.map(this.#liveTableOf, this)
    }
    known.dueAt = performance.now() + (isComplete ? schemaFreshMs : retryMs)
  }

  #liveTableOf(declared: DeclaredTable): LiveTable {
    const { schema = null, indexed = [] } = this.#schemas.peek(declared) ?? {}
    const tag = tableTagOf(declared)
    return {
      tag,
      schema,
      columns: indexed.map((name) => ({ name, tag: columnTagOf(tag, name, schema?.columns.get(name)) })),
    }
  }
}
