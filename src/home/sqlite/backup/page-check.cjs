/**
 * The worker thread in which SQLite checks the pages of a backup's files. These calls can take minutes, and would block
 * the main event loop. The file is CommonJS so that it can use `__filename`, and can run without a build step.
 */
const { DatabaseSync } = require('node:sqlite')
const { isMainThread, parentPort, workerData } = require('node:worker_threads')

exports.pageCheckFile = __filename

/** Returns a description of the damage in a file, or null if the file is intact. `except` is the name of a table to skip, or null. */
function damageOf({ url, except }) {
  const reader = new DatabaseSync(new URL(url), { readOnly: true })
  try {
    // Include `sqlite_schema`, because checking that table also makes SQLite check the list of free pages.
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
