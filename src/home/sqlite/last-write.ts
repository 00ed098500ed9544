/** Sets the results of `last_insert_rowid()` and `changes()`. Only a write can do that, so a temporary table is written. */
import type { AppFile } from './app-file.ts'

/** Call this outside a transaction. Each rollback of a new table would make SQLite read the whole schema again. */
export function createLastWriteTable(file: AppFile): void {
  file.database.exec('create temp table if not exists headrace_last_write (unused)')
}

/** Takes a row for each of the `changes`. */
export function setLastWrite(file: AppFile, id: string, changes: number): void {
  file.statement('delete from temp.headrace_last_write').run()
  file
    .statement(`with recursive copy (n) as (select 1 union all select n + 1 from copy where n < ?)
      replace into temp.headrace_last_write (rowid) select cast(? as integer) from copy`)
    .run(changes, id)
  if (changes === 0) changeNothing(file)
}

/** Sets both results to 0, as in a new connection. */
export function clearLastWrite(file: AppFile): void {
  file.statement('replace into temp.headrace_last_write (rowid) values (0)').run()
  changeNothing(file)
}

const changeNothing = (file: AppFile): unknown => file.statement('delete from temp.headrace_last_write where 0').run()
