/**
 * Checks the copies of a backup. A page that was damaged long ago is copied as it is: better to hear of it now.
 *
 * SQLite checks a table from its last page to its first, so the system reads nothing ahead: millions
 * of single pages for a day of outcomes, in one call that cannot rest. So outcomes are read here, in
 * their order and against their checksums, and where they are many, SQLite checks only the other tables.
 */
import { once } from 'node:events'
import { statSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isChecksumValid } from '../records/checksum.ts'
import type { FileOptions } from '../integrity-check.ts'
import { firstRowOf } from '../records/id-pages.ts'
import { openImmutable, immutableUrl } from '../file-marker.ts'
import { pageCheckFile } from './page-check.cjs'
import { chunkBytes } from './direct-io-file.ts'
import type { Throttle } from './chunked-copy.ts'
import type { OnProgress } from './progress.ts'

/** Up to so many rows of outcomes, SQLite checks home as a whole. Only that finds a page that two tables use. */
export const fullCheckRowsMax = 20_000
/** What a row costs beside its text, in bytes of text. */
const rowBytes = 1_024

/** The rows of outcomes that there must be: the pages of ids know of all but the newest. */
const selectRowRange = `select min(n) as first, max(n) as last from (
  select min(n) as n from headrace_outcome union all select max(n) from headrace_outcome
  union all select ? union all select max(last) from headrace_id_page)`
const oldestPage = 'select last, ids from headrace_id_page order by last limit 1'

/** Home is the last of the copies. Throws 'data-corrupt'. */
export async function verifyCopies(copies: readonly FileOptions[], throttle: Throttle, onProgress: OnProgress): Promise<void> {
  const home = copies.at(-1) as FileOptions
  const reader = openImmutable(home.path)
  let rows: number
  try {
    rows = await checkOutcomes(home, reader, throttle, onProgress)
  } catch (error) {
    const known = HeadraceError.is(error) ? null : sqliteError(home.name, error)
    throw known?.code === 'data-corrupt' ? damagedCopy(home, 'a page of its outcomes cannot be read') : error
  } finally {
    reader.close()
  }
  onProgress({ phase: 'checking', bytes: null })
  const files = copies.map((copy) => ({
    url: immutableUrl(copy.path).href,
    except: copy === home && rows > fullCheckRowsMax ? 'headrace_outcome' : null,
  }))
  const [damages] = (await once(new Worker(pageCheckFile, { workerData: files, execArgv: [] }), 'message')) as [(string | null)[]]
  for (const [index, damage] of damages.entries()) if (damage !== null) throw damagedCopy(copies[index] as FileOptions, damage)
}

/** Returns how many rows they have. They count for the whole file. */
async function checkOutcomes(home: FileOptions, reader: DatabaseSyncInstance, throttle: Throttle, onProgress: OnProgress): Promise<number> {
  const page = reader.prepare(oldestPage).get() as { last: number; ids: Uint8Array } | undefined
  const { first, last } = reader.prepare(selectRowRange).get(page === undefined ? null : firstRowOf(page)) as {
    first: number | null
    last: number
  }
  if (first === null) return 0
  const [count, total] = [last + 1 - first, statSync(home.path).size]
  // As the owner finds a row: a scan would not use the keys of the inner pages.
  const rowAt = reader.prepare('select outcomes, crc from headrace_outcome where n = ?')
  for (let [n, bytes] = [first, 0]; n <= last; n++) {
    const { outcomes, crc } = (rowAt.get(n) ?? {}) as { outcomes?: unknown; crc?: number }
    if (typeof outcomes !== 'string' || typeof crc !== 'number') throw damagedCopy(home, `row ${n} of its outcomes is missing`)
    if (!isChecksumValid(outcomes, crc, n)) throw damagedCopy(home, `row ${n} of its outcomes has a wrong checksum`)
    bytes += outcomes.length + rowBytes
    if (bytes < chunkBytes) continue
    bytes = 0
    onProgress({ phase: 'checking', bytes: { done: Math.floor(((n + 1 - first) / count) * total), total } })
    await throttle()
  }
  return count
}

function damagedCopy({ name }: FileOptions, why: string): HeadraceError {
  const message = `SQLite '${name}' is damaged: ${why}. No backup was made. Keep the previous backup, and check the disk.`
  return new HeadraceError('data-corrupt', message, { details: { database: name } })
}
