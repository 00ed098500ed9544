/**
 * The redo log in home. It stores the changes that committed batches made to the app's other SQLite files, until these
 * files have been synced to disk.
 */
import { crc32 } from 'node:zlib'
import { corruptFileError } from '../records/checksum.ts'
import type { AppFile } from '../app-file.ts'

export interface Redo {
  readonly batch: number
  /** The name of the database that was changed. */
  readonly name: string
  readonly changes: Uint8Array
}

export class RedoLog {
  readonly #file: AppFile
  /** The databases that had redo when home was opened. The current version of the app may no longer declare all of them. */
  readonly #namesAtOpen: readonly string[]
  bytes: number

  constructor(file: AppFile) {
    this.#file = file
    this.#namesAtOpen = (file.statement('select distinct name from headrace_redo').all() as { name: string }[]).map(({ name }) => name)
    this.bytes = (file.statement('select coalesce(sum(length(changes)), 0) as n from headrace_redo').get() as { n: number }).n
  }

  insert({ batch, name, changes }: Redo): void {
    this.#file
      .statement('insert into headrace_redo (batch, name, changes, crc) values (?, ?, ?, ?)')
      .run(batch, name, changes, crcOf({ batch, name, changes }))
    this.#file.afterCommit(() => {
      this.bytes += changes.length
    })
  }

  /** Returns the redo of a database for all batches after `batch`, in order. Throws 'data-corrupt'. */
  after(name: string, batch: number): Redo[] {
    const rows = this.#file
      .statement('select batch, name, changes, crc from headrace_redo where name = ? and batch > ? order by n')
      .all(name, batch) as unknown as (Redo & { crc: number })[]
    for (const row of rows)
      if (crcOf(row) !== row.crc) throw corruptFileError(this.#file, `the redo of batch ${row.batch} for '${name}' has a wrong checksum`)
    return rows
  }

  /** Returns the batch that a file must contain, because its redo up to there is deleted. Null if home does not know the file. */
  requiredBatch(name: string): number | null {
    const row = this.#file.statement('select has from headrace_member where name = ?').get(name) as { has: number } | undefined
    return row?.has ?? null
  }

  /** Each file in `batches` must be synced up to its batch. The redo of any other file is retained until it is used again. */
  drop(batches: ReadonlyMap<string, number>): void {
    for (const [name, batch] of batches)
      this.#file
        .statement('insert into headrace_member (name, has) values (?, ?) on conflict (name) do update set has = excluded.has')
        .run(name, batch)
    // Delete without a WHERE clause if possible, because SQLite then empties the table without visiting its rows.
    if (this.#namesAtOpen.every((name) => batches.has(name))) this.#file.statement('delete from headrace_redo').run()
    else for (const name of batches.keys()) this.#file.statement('delete from headrace_redo where name = ?').run(name)
    this.#file.afterCommit(() => {
      this.bytes = 0
    })
  }
}

function crcOf({ batch, name, changes }: Redo): number {
  return crc32(changes, crc32(`${batch} ${name}`))
}
