/**
 * A *secondary file* is a SQLite file of the app other than home. A batch's changes to this file are recorded as a
 * changeset, the *redo*, which home stores in the commit that decides the batch. So this file can commit without fsync,
 * and the next start restores anything that a crash has lost.
 *
 * The redo must reproduce every change of a batch. A SQLite session records the rows, but not their rowids (rowids.ts)
 * or the AUTOINCREMENT counters, so these are added. Tables (replayability-checks.ts) and rows (null-key-guard.ts) whose changes
 * cannot be recorded are refused.
 */
import type { Session } from 'node:sqlite'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { insertsIn, readChangeset, withInserts } from './changeset.ts'
import type { AppFile } from '../app-file.ts'
import { NullKeyGuard } from './null-key-guard.ts'
import { updateMarker } from '../last-batch-marker.ts'
import { dropTemporaryTriggers } from '../temporary-triggers.ts'
import type { Redo } from './redo-log.ts'
import { replay } from './replay.ts'
import { refuseAutomerge, refuseForeignIndexes, refuseUnreplayable, schemaChanged, statTables } from './replayability-checks.ts'
import { RowidRecorder, restoreRowids } from './rowids.ts'
import { type Prepare, quoted } from './replay-table-metadata.ts'

/**
 * A changeset stores the rowids and AUTOINCREMENT counters as rows of this table, which does not exist in any file.
 * A stored changeset may lack these rows.
 */
const numbersTable = 'headrace_numbers'
const counterTable = 'sqlite_sequence'

/** A file of the first release has no marker. `table` stores its last batch instead, and the replay skips that table. */
interface LegacyMarker {
  readonly table: string
  move(batch: number): unknown
}

export class SecondaryFile {
  readonly file: AppFile
  readonly #nullKeys: NullKeyGuard
  readonly #rowids: RowidRecorder
  readonly #prepare: Prepare = (text) => this.file.statement(text)
  #statTables: readonly string[] = []
  #hasCounters = false
  #countersBefore: Counters = []
  #session: Session | null = null
  #schemaVersion = -1

  constructor(file: AppFile) {
    this.file = file
    this.#nullKeys = new NullKeyGuard(file)
    this.#rowids = new RowidRecorder(file)
  }

  /** Also starts recording the changes. `waitMs` limits the wait for other programs that are writing to the file. */
  async begin(waitMs?: number): Promise<void> {
    await this.file.begin(waitMs)
    while (this.#schemaVersion !== this.file.schemaVersion) {
      this.file.rollback()
      this.checkTables()
      await this.file.begin()
    }
    if (this.#hasCounters) this.#countersBefore = readCounters(this.#prepare)
    this.#session = this.file.database.createSession()
  }

  /**
   * Returns the redo of the open transaction, and records `batch` in the file as its last batch. Returns null if
   * nothing has changed. Throws 'table-without-key' or 'statement-refused'.
   */
  prepare(batch: number): Uint8Array | null {
    this.#nullKeys.check()
    refuseAutomerge(this.file, this.#statTables, 'statement-refused')
    if (this.file.schemaVersion !== this.#schemaVersion) throw schemaChanged(this.file)
    const rows = this.#session?.changeset() ?? new Uint8Array()
    this.#endSession()
    const numbers = this.#rowids.take()
    const counters = this.#hasCounters ? changedCounters(this.#countersBefore, readCounters(this.#prepare)) : []
    if (rows.length === 0 && numbers.size === 0 && counters.length === 0) return null
    if (this.#hasCounters) numbers.set(counterTable, Buffer.from(JSON.stringify(counters)))
    updateMarker(this.file, { batch })
    return withInserts(rows, numbersTable, numbers)
  }

  abort(): void {
    this.#endSession()
    this.file.rollback()
  }

  /**
   * Applies, in one transaction, the batches that home has committed and that this file is missing. If a batch does not
   * match the rows because another program has changed the file, throws 'data-diverged' and changes nothing.
   *
   * Triggers, foreign keys and check constraints are disabled meanwhile. They already ran with the original batches,
   * and the recorded changes include their effects.
   */
  async redo(batches: readonly Omit<Redo, 'name'>[], marker?: LegacyMarker): Promise<void> {
    const last = batches.at(-1)
    if (last === undefined) return
    const { database, name } = this.file
    try {
      this.#stopWatching()
      database.exec('pragma foreign_keys = off; pragma ignore_check_constraints = on')
      database.enableDefensive(false)
      await this.file.begin()
      const triggers = this.#prepare("select name, sql from sqlite_master where type = 'trigger'").all() as { name: string; sql: string }[]
      for (const trigger of triggers) database.exec(`drop trigger ${quoted(trigger.name)}`)
      for (const each of batches) this.#replay(each, marker)
      if (marker === undefined) updateMarker(this.file, { batch: last.batch })
      else marker.move(last.batch)
      for (const { sql } of triggers) database.exec(sql)
      this.file.commit()
    } catch (error) {
      this.file.rollback()
      throw sqliteError(name, error)
    } finally {
      // Resetting the schema makes virtual tables discard the data that they have cached from their shadow tables.
      database.exec('pragma writable_schema = reset; pragma foreign_keys = on; pragma ignore_check_constraints = off')
      database.enableDefensive(true)
    }
  }

  #replay({ changes, batch }: Omit<Redo, 'name'>, marker?: LegacyMarker): void {
    const prepare = this.#prepare
    const sections = readChangeset(changes)
    // Skip `sqlite_stat1` too. A SQLite session also records these query planner statistics, but in a special format.
    const tables = sections.filter(({ table }) => ![numbersTable, 'sqlite_stat1', marker?.table].includes(table))
    const numbers = insertsIn(sections, numbersTable)
    const apply = (): boolean => {
      const counters = numbers.has(counterTable) ? readCounters(prepare) : []
      if (!replay(prepare, tables)) return false
      for (const [table, list] of numbers) {
        if (table === counterTable) restoreCounters(prepare, counters, JSON.parse(list.toString()) as Counters)
        else restoreRowids(prepare, table, list)
      }
      return true
    }
    if (apply() || this.#nullKeys.applyWithoutNullKeys(prepare, apply)) return
    const { name, path } = this.file
    throw new HeadraceError(
      'data-diverged',
      `Batch ${batch} does not match the rows of SQLite '${name}' (${path}): another program changed the file after a crash. Restore all files of the app from one backup; nothing was changed.`,
      { details: { database: name, batch } },
    )
  }

  /**
   * Checks that all tables can be replayed from redo, and recreates the temporary triggers. Runs before a batch
   * whenever the schema has changed. No transaction may be open, because its rollback would remove the triggers. Throws
   * 'table-without-key', 'constraint-deferred' or 'database-unfit'.
   */
  checkTables(): void {
    const version = this.file.schemaVersion
    refuseUnreplayable(this.file)
    this.#statTables = statTables(this.file)
    refuseAutomerge(this.file, this.#statTables, 'database-unfit')
    this.#stopWatching()
    this.#hasCounters = this.file.statement('select 1 from sqlite_master where name = ?').get(counterTable) !== undefined
    refuseForeignIndexes(this.file)
    this.#nullKeys.watch()
    this.#rowids.watch(this.#prepare)
    this.#schemaVersion = version
  }

  #stopWatching(): void {
    this.#schemaVersion = -1
    dropTemporaryTriggers(this.file.database, 'headrace_')
  }

  #endSession(): void {
    this.#session?.close()
    this.#session = null
  }
}

/** A row of `sqlite_sequence`. The value is a decimal string, because it may exceed 2^53. The rowid is null if the row was deleted. */
type Counter = readonly [rowid: number | null, table: string, value: string | null]

type Counters = readonly Counter[]

function readCounters(prepare: Prepare): Counters {
  const query = `select json_group_array(json_array(rowid, cast(name as text), cast(cast(seq as integer) as text))) as list from ${counterTable}`
  return JSON.parse((prepare(query).get() as { list: string }).list) as Counters
}

/** The redo of a batch lists only the counters that the batch changed. */
function changedCounters(before: Counters, after: Counters): Counters {
  const gone = new Map(before.map((counter) => [counter[1], counter]))
  const changed = after.filter(([rowid, table, value]) => {
    const old = gone.get(table)
    gone.delete(table)
    return old?.[0] !== rowid || old[2] !== value
  })
  return [...changed, ...[...gone.keys()].map((table): Counter => [null, table, null])]
}

/** Replaying the rows also advances counters, so those that the batch did not change get their values from `before` again. */
function restoreCounters(prepare: Prepare, before: Counters, changed: Counters): void {
  const insert = prepare(
    `insert into ${counterTable} (rowid, name, seq) select iif(?1 in (select rowid from ${counterTable}), null, ?1), ?2, cast(?3 as integer)`,
  )
  const tables = new Set(changed.map(([, table]) => table))
  prepare(`delete from ${counterTable}`).run()
  for (const [rowid, table, value] of [...changed, ...before.filter(([, table]) => !tables.has(table))])
    if (rowid !== null) insert.run(rowid, table, value)
}
