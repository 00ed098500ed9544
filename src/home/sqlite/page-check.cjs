/**
 * The thread in which SQLite checks the pages of copies: one call that takes minutes, and
 * would hold the event loop. It is CommonJS so that it knows its own name, and runs unbuilt.
 */
const { isMainThread, parentPort, workerData } = require('node:worker_threads')

exports.pageCheckFile = __filename

/** What is wrong with a file; null for nothing. */
function damageOf(url) {
  const { DatabaseSync } = require('@photostructure/sqlite')
  const reader = new DatabaseSync(new URL(url), { readOnly: true })
  try {
    const found = reader.prepare('pragma quick_check(1)').get().quick_check
    return found === 'ok' ? null : found
  } finally {
    reader.close()
  }
}

if (!isMainThread && require.main === module) parentPort?.postMessage(workerData.map(damageOf))
