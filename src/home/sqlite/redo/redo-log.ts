/** What decided batches have changed in the other files of the app, until those have it on disk. */
import { crc32 } from 'node:zlib'
import { corruptFileError } from '../records/checksum.ts'
import type { AppFile } from '../file.ts'

export interface Redo {
  readonly batch: number
  /** Of the database. */
  readonly name: string
  readonly changes: Uint8Array
}

export class RedoLog {
  readonly #file: AppFile
  /** The files that had redo when home was opened. This version of the app may not name them all. */
  readonly #namesAtOpen: readonly string[]
  bytes: number

  constructor(file: AppFile) {
    this.#file = file
    this.#namesAtOpen = (file.run('select distinct name from headrace_redo').all() as { name: string }[]).map(({ name }) => name)
    this.bytes = (file.run('select coalesce(sum(length(changes)), 0) as n from headrace_redo').get() as { n: number }).n
  }

  insert({ batch, name, changes }: Redo): void {
    this.#file
      .run('insert into headrace_redo (batch, name, changes, crc) values (?, ?, ?, ?)')
      .run(batch, name, changes, crcOf({ batch, name, changes }))
    this.#file.afterCommit(() => {
      this.bytes += changes.length
    })
  }

  /** What a file that has come as far as `batch` lacks, in order. Throws 'data-corrupt'. */
  after(name: string, batch: number): Redo[] {
    const rows = this.#file
      .run('select batch, name, changes, crc from headrace_redo where name = ? and batch > ? order by n')
      .all(name, batch) as (Redo & { crc: number })[]
    for (const row of rows)
      if (crcOf(row) !== row.crc) throw corruptFileError(this.#file, `the redo of batch ${row.batch} for '${name}' has a wrong checksum`)
    return rows
  }

  /** The batch that a file must have: the redo up to there is gone. Null for a file that home does not know. */
  requiredBatch(name: string): number | null {
    const row = this.#file.run('select has from headrace_member where name = ?').get(name) as { has: number } | undefined
    return row?.has ?? null
  }

  /** Forgets the redo of the files of the app: each has it on disk, and is at the batch given. That of a file which is left out waits for it. */
  drop(batches: ReadonlyMap<string, number>): void {
    for (const [name, batch] of batches)
      this.#file
        .run('insert into headrace_member (name, has) values (?, ?) on conflict (name) do update set has = excluded.has')
        .run(name, batch)
    // SQLite empties a whole table without looking at its rows.
    if (this.#namesAtOpen.every((name) => batches.has(name))) this.#file.run('delete from headrace_redo').run()
    else for (const name of batches.keys()) this.#file.run('delete from headrace_redo where name = ?').run(name)
    this.#file.afterCommit(() => {
      this.bytes = 0
    })
  }
}

function crcOf({ batch, name, changes }: Redo): number {
  return crc32(changes, crc32(`${batch} ${name}`))
}
