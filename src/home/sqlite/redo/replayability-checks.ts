/**
 * Refuses tables in a SQLite file other than home if their changes could not be replayed from redo. Each error message
 * names the remedy.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import type { AppFile } from '../app-file.ts'
import { literal, quoted } from './replay-table-metadata.ts'

/** Throws 'constraint-deferred', 'table-without-key' or 'database-unfit' if a table's changes could not be replayed after a crash. */
export function refuseUnreplayable(file: AppFile): void {
  // A deferred constraint could fail this file's commit after home has already committed the batch.
  const deferred = file
    .statement("select name from sqlite_master where type = 'table' and replace(sql, char(10), ' ') like '%deferrable%initially%deferred%'")
    .get() as { name: string } | undefined
  if (deferred !== undefined)
    throw new HeadraceError(
      'constraint-deferred',
      `Table '${deferred.name}' of SQLite '${file.name}' has a foreign key that is DEFERRABLE INITIALLY DEFERRED, so a batch could fail after it was decided. Declare the foreign key without that clause.`,
      { details: { database: file.name, table: deferred.name } },
    )
  const keyless = file
    .statement(
      `select name from pragma_table_list as t where schema = 'main' and type = 'table' and name not like 'sqlite\\_%' escape '\\'
         and not exists (select 1 from pragma_table_info(t.name) where pk > 0)`,
    )
    .get() as { name: string } | undefined
  if (keyless !== undefined)
    throw new HeadraceError(
      'table-without-key',
      `Table '${keyless.name}' of SQLite '${file.name}' has no primary key, so its changes could not be replayed after a crash. Add a primary key.`,
      { details: { database: file.name, table: keyless.name } },
    )
  refuseLooseKeys(file)
}

const keyColumns = `
  select t.name, c.name as column, upper(c.coll) as collation
  from pragma_table_list as t, pragma_index_list(t.name) as i, pragma_index_xinfo(i.name) as c
  where t.schema = 'main' and t.type = 'table' and i.origin = 'pk' and c.key`

/**
 * Refuses a primary key whose collation distinguishes more values than its column's collation does. A SQLite session
 * looks up rows with the column's collation. So it could read the wrong row.
 */
function refuseLooseKeys(file: AppFile): void {
  for (const { name, column, collation } of file.statement(keyColumns).all() as { name: string; column: string; collation: string }[]) {
    // No pragma reports the collation of a column. But a column of a compound select inherits that collation. So build such a
    // select, and compare sample strings to find out which collation applies.
    const probe = `select case when k = 'A' then 'NOCASE' when k = 'a ' then 'RTRIM' end as own
      from (select ${quoted(column)} as k from main.${quoted(name)} where 0 union all select 'a')`
    if (whyNotPrepared(file, probe) !== null) continue
    const { own } = file.database.prepare(probe).get() as { own: string | null }
    if (own !== null && own !== collation)
      throw new HeadraceError(
        'database-unfit',
        `Column '${column}' of table '${name}' of SQLite '${file.name}' has the collation ${own}, but its primary key uses ${collation}, so its changes could not be replayed after a crash. Use the same collation for both.`,
        { details: { database: file.name, table: name } },
      )
  }
}

/**
 * Blocks updates to tables whose indexes use a collation or function that only another program defines. SQLite itself
 * still allows updates of the columns outside those indexes, but redo could not replay these updates. So temporary
 * triggers refuse them. The mere existence of such a table is not an error, because the app may never use it.
 */
export function refuseForeignIndexes(file: AppFile): void {
  const tables = file.statement("select distinct tbl_name as name from sqlite_master where type = 'index'").all() as { name: string }[]
  for (const [index, { name }] of tables.entries()) {
    const why = whyNotPrepared(file, `reindex main.${quoted(name)}`)
    if (why === null) continue
    const message = `Changes to table '${name}' could not be replayed after a crash, because an index needs another program (${why}). Drop the index, or make this file home`
    file.database.exec(
      `create temp trigger headrace_foreign_${index} before update on main.${quoted(name)} begin select raise(abort, ${literal(message)}); end`,
    )
  }
}

function whyNotPrepared(file: AppFile, statement: string): string | null {
  try {
    file.database.prepare(statement)
    return null
  } catch (error) {
    if (/no such (?:collation|function)|unknown function/.test(errorMessage(error))) return errorMessage(error)
    throw error
  }
}

/** Returns the shadow tables in which FTS3 and FTS4 store their settings. */
export function statTables(file: AppFile): string[] {
  const found = file.statement("select name from pragma_table_list where schema = 'main' and type = 'shadow' and name glob '*_stat'").all()
  return (found as { name: string }[]).map(({ name }) => name)
}

/** With `automerge`, FTS3 and FTS4 rewrite their index during the commit, after the redo has been recorded. */
export function refuseAutomerge(file: AppFile, tables: readonly string[], code: 'database-unfit' | 'statement-refused'): void {
  const merging = tables.find(
    (table) => file.statement(`select 1 from main.${quoted(table)} where id = 2 and value <> 0`).get() !== undefined,
  )
  if (merging === undefined) return
  const table = merging.slice(0, -'_stat'.length)
  throw new HeadraceError(
    code,
    `The full-text table '${table}' of SQLite '${file.name}' cannot use automerge, because those merges could not be replayed after a crash. Use FTS5, or run this in the schema: insert into ${table} (${table}) values ('automerge=0')`,
    { details: { database: file.name, table } },
  )
}

/** A handler cannot run DDL, but FTS3 creates a shadow table at its first `merge` or `automerge`. */
export function schemaChanged({ name }: AppFile): HeadraceError {
  return new HeadraceError(
    'statement-refused',
    `A statement has created a table in SQLite '${name}', which could not be replayed after a crash. FTS3 does that at its first merge: use FTS4 or FTS5.`,
    { details: { database: name } },
  )
}
