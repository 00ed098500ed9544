/**
 * Brings an app's SQLite files up to date with the 0.1.0 journal. Each file records its last batch in a row of
 * `headrace_partition`, and the journal contains the redo for all later batches. After every step, the files are still
 * valid for version 0.1.0.
 */
import { existsSync } from 'node:fs'
import { crc32 } from 'node:zlib'
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { corruptFileError } from '../sqlite/records/checksum.ts'
import type { AppFile } from '../sqlite/app-file.ts'
import { journalMarkers, journalTable } from '../sqlite/last-batch-marker.ts'
import { SecondaryFile } from '../sqlite/redo/secondary-file.ts'
import type { Redo } from '../sqlite/redo/redo-log.ts'
import { fsyncPath } from '../sqlite/backup/atomic-replace.ts'
import type { Journal } from './journal.ts'

/**
 * Writes nothing unless all files are consistent with the journal. Afterwards the files are synced to disk and open for
 * writing. Throws 'data-diverged' or 'data-corrupt'.
 */
export async function redoFiles(journal: Journal, files: readonly AppFile[]): Promise<void> {
  refuseOmittedFiles(journal, files)
  const pending = files.map((file) => ({ file, redo: missingRedo(journal, file) }))
  // Sync the journal first. A killed node may have left commits that are only in the operating system's page cache.
  syncLog(journal.file)
  for (const { file, redo } of pending) {
    await file.open()
    const move = (batch: number): unknown =>
      file.statement(`update ${journalTable} set batch = ? where scope = ?`).run(batch, scopeOf(journal, file))
    await new SecondaryFile(file).redo(redo, { table: journalTable, move })
    if (redo.length > 0) crashPoint('journal.after-redo')
    syncLog(file)
  }
}

/** Returns the database names of the files that lack some of the journal's batches. */
export function filesBehind(journal: Journal, files: readonly AppFile[]): string[] {
  const later = journal.file.statement('select 1 from redo where file = ? and batch > ?')
  return files.filter((file) => later.get(file.name, batchOf(journal, file) ?? 0) !== undefined).map(({ name }) => name)
}

const scopeOf = ({ identity }: Journal, { name }: AppFile): string => `${identity}/${name}`

function batchOf(journal: Journal, file: AppFile): number | null {
  return file.exists ? (journalMarkers(file.database).get(scopeOf(journal, file)) ?? null) : null
}

function missingRedo(journal: Journal, file: AppFile): Redo[] {
  const { name, path } = file
  const refuse = (why: string): never => {
    const remedy = 'Restore all files of the app from one backup; nothing was changed.'
    throw new HeadraceError('data-diverged', `SQLite '${name}' (${path}) ${why}. ${remedy}`, { details: { database: name, path } })
  }
  const known = journal.file.statement('select dropped from file where name = ?').get(name) as { dropped: number } | undefined
  if (known === undefined) return []
  const fileBatch =
    batchOf(journal, file) ??
    refuse(`was never written under ${journal.file.path}, although that journal lists it: the file was replaced or deleted`)
  if (fileBatch > journal.lastBatch)
    refuse(`has batch ${fileBatch}, but ${journal.file.path} ends at batch ${journal.lastBatch}: the journal has lost commits`)
  if (fileBatch < known.dropped)
    refuse(`is an old copy: it has batch ${fileBatch}, and ${journal.file.path} relies on batch ${known.dropped}`)
  const rows = journal.file
    .statement('select batch, file as name, changes, crc from redo where file = ? and batch > ? order by batch')
    .all(name, fileBatch) as unknown as (Redo & { crc: number })[]
  for (const { batch, changes, crc } of rows)
    if (crc32(changes) !== crc) throw corruptFileError(journal.file, `the redo of batch ${batch} for '${name}' has a wrong checksum`)
  return rows
}

function refuseOmittedFiles(journal: Journal, files: readonly AppFile[]): void {
  const names = journal.file.statement('select distinct file as name from redo').all() as { name: string }[]
  const omitted = names.find(({ name }) => !files.some((file) => file.name === name))
  if (omitted === undefined) return
  throw new HeadraceError(
    'data-diverged',
    `${journal.file.path} has changes that SQLite '${omitted.name}' may lack, and the app has no such file any more. Start the app once with that database; nothing was changed.`,
    { details: { database: omitted.name } },
  )
}

function syncLog({ path }: AppFile): void {
  if (existsSync(`${path}-wal`)) fsyncPath(`${path}-wal`)
}
