/**
 * Rebuilds the indexes that another build of SQLite has computed differently. Node.js supplies SQLite, and a few
 * functions depend on its build: whether patterns match blobs, and whether letters beyond ASCII have a case. An index
 * that uses such a function would otherwise silently lack rows.
 *
 * A *sample* is the result of a query that tells the builds apart. A file stores a function's sample once its indexes
 * have been rebuilt. Without a stored sample, the indexes count as computed by the SQLite that Headrace 0.5.0 included.
 */
import type { DatabaseSync } from 'node:sqlite'
import { setUpFile } from '../../connections/sqlite/file.ts'
import { quoteIdentifier } from '../../std/text/sql-names.ts'

const functions = [
  { name: 'like', sampleSql: "(x'61' like 'a') || ('ä' like 'Ä')", defaultSample: '00' },
  { name: 'glob', sampleSql: "(x'61' glob 'a') || ''", defaultSample: '0' },
  { name: 'lower', sampleSql: "lower('Ä')", defaultSample: 'Ä' },
  { name: 'upper', sampleSql: "upper('ä')", defaultSample: 'ä' },
]

const sampleTable = 'headrace_function_sample'

/** Selects the definitions that can compute an index entry: those of indexes, and of tables with a virtual generated column. */
const definitionsQuery = `select tbl_name as "table", sql from sqlite_master as entry
where type = 'index' and sql is not null
  or type = 'table' and rootpage > 0 and exists (select 1 from pragma_table_xinfo(entry.name, 'main') where hidden = 2)`

/** Call this after the user's schema has been applied, so that the schema can drop an index that cannot be rebuilt. */
export function rebuildBuildDependentIndexes(database: DatabaseSync): void {
  const definitions = database.prepare(definitionsQuery).all() as { table: string; sql: string }[]
  for (const { name, sampleSql, defaultSample } of functions) {
    const mention = new RegExp(String.raw`\b${name}\b`, 'i')
    const tables = new Set(definitions.filter(({ sql }) => mention.test(sql)).map(({ table }) => table))
    if (tables.size === 0) continue
    const { sample } = database.prepare(`select ${sampleSql} as sample`).get() as { sample: string }
    setUpFile(database, {
      isDue: () => sample !== (storedSample(database, name) ?? defaultSample),
      run() {
        for (const table of tables) database.exec(`reindex main.${quoteIdentifier(table)}`)
        database.exec(`create table if not exists ${sampleTable} (name text primary key not null, sample text not null)`)
        database.prepare(`replace into ${sampleTable} values (?, ?)`).run(name, sample)
      },
    })
  }
}

function storedSample(database: DatabaseSync, name: string): unknown {
  if (database.prepare('select 1 from sqlite_master where name = ?').get(sampleTable) === undefined) return undefined
  return database.prepare(`select sample from ${sampleTable} where name = ?`).get(name)?.['sample']
}
