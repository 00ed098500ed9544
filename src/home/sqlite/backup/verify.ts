/**
 * Verifies the files of a backup. A page that was damaged long ago is copied unchanged, and the damage should be
 * reported before the backup is needed.
 *
 * SQLite checks a table from its last page to its first, which defeats the operating system's read-ahead. For a day of
 * outcomes, that means millions of single-page reads in one call that cannot pause. So this file reads the outcomes in
 * order and verifies their checksums. If there are many outcomes, SQLite checks only the other tables.
 */
import { once } from 'node:events'
import { statSync } from 'node:fs'
import { Worker } from 'node:worker_threads'
import type { DatabaseSync } from 'node:sqlite'
import { sqliteError } from '../../../connections/sqlite/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isChecksumValid } from '../records/checksum.ts'
import type { FileOptions } from '../integrity-check.ts'
import { firstRowOf } from '../records/id-pages.ts'
import { openImmutable, immutableUrl } from '../last-batch-marker.ts'
import { pageCheckFile } from './page-check.cjs'
import { chunkBytes } from './direct-io-file.ts'
import type { Throttle } from './chunked-copy.ts'
import type { OnProgress } from './progress.ts'

/** With at most this many rows of outcomes, SQLite checks the whole file. Only that detects a page that two tables use. */
export const fullCheckRowsMax = 20_000
/** The fixed cost of checking one row, expressed as an equivalent number of bytes of text. */
const rowBytes = 1_024

/**
 * Selects the range of outcome rows that must exist. The stored lists of command ids (`headrace_id_page`) refer to all
 * outcome rows except the newest, so they reveal rows that are missing at either end.
 */
const selectRowRange = `select min(n) as first, max(n) as last from (
  select min(n) as n from headrace_outcome union all select max(n) from headrace_outcome
  union all select ? union all select max(last) from headrace_id_page)`
const oldestPage = 'select last, ids from headrace_id_page order by last limit 1'

/** Home must be the last entry of `copies`. Throws 'data-corrupt'. */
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

/** Verifies every row's checksum, and returns the number of rows. Reports progress as if these rows were the whole file. */
async function checkOutcomes(home: FileOptions, reader: DatabaseSync, throttle: Throttle, onProgress: OnProgress): Promise<number> {
  const page = reader.prepare(oldestPage).get() as { last: number; ids: Uint8Array } | undefined
  const { first, last } = reader.prepare(selectRowRange).get(page === undefined ? null : firstRowOf(page)) as {
    first: number | null
    last: number
  }
  if (first === null) return 0
  const [count, total] = [last + 1 - first, statSync(home.path).size]
  // Look up each row by its key, as the owner does. A table scan would not check the keys in the b-tree's interior pages.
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
