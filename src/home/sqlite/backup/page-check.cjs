/**
 * The thread in which SQLite checks the pages of copies: calls that may take minutes, and
 * would hold the event loop. It is CommonJS so that it knows its own name, and runs unbuilt.
 */
const { isMainThread, parentPort, workerData } = require('node:worker_threads')

exports.pageCheckFile = __filename

/** What is wrong with a file; null for nothing. `except`: a table that is left out, or null. */
function damageOf({ url, except }) {
  const { DatabaseSync } = require('@photostructure/sqlite')
  const reader = new DatabaseSync(new URL(url), { readOnly: true })
  try {
    // With the table of the schema, SQLite checks the list of free pages.
    const tables = "select 'sqlite_schema' as name union all select name from sqlite_schema where type = 'table' and name <> ?"
    const checked =
      except === null
        ? ['1']
        : reader
            .prepare(tables)
            .all(except)
            .map(({ name }) => `'${name.replaceAll("'", "''")}'`)
    for (const each of checked) {
      const found = reader.prepare(`pragma quick_check(${each})`).get().quick_check
      if (found !== 'ok') return found
    }
    return null
  } finally {
    reader.close()
  }
}

if (!isMainThread && require.main === module) parentPort?.postMessage(workerData.map(damageOf))
