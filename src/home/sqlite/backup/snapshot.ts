/**
 * A point-in-time snapshot of a SQLite file, which is read as raw bytes while other processes write to the file.
 *
 * An open read transaction holds the snapshot. While that transaction is open, SQLite checkpoints no later commit, and
 * overwrites no WAL frame that has not been checkpointed. So the snapshot consists of the main file, overlaid with the
 * WAL frames up to the start of the transaction. If a page is checkpointed while it is being read, these frames include
 * that page.
 *
 * When a process closes any descriptor of a file, it loses all locks that SQLite holds on that file in the process. So
 * the descriptors must be closed last, and no app may run in this process.
 *
 * Format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
 */
import { openSync, realpathSync } from 'node:fs'
import type { DatabaseSync } from 'node:sqlite'
import { openToRead, openToWrite } from '../../../connections/sqlite/file.ts'
import type { WalPages } from '../../../connections/sqlite/writer.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isDiskFull } from '../app-file.ts'
import { newChunk, DirectIoFile, chunkBytes } from './direct-io-file.ts'
import type { Chunk } from './chunked-copy.ts'
import { frameHeaderBytes, headerBytes } from '../wal-check.ts'

/** How long to wait for another program that holds an exclusive lock on the file. */
const busyMs = 1_000
/** The read transaction must begin at a moment when no other process commits. An attempt takes a few microseconds. */
const beginAttemptsMax = 10_000
/** Each checkpoint misses the commits that happen while it runs, and this remainder shrinks with each one in a row. */
const checkpointsMax = 3

export class Snapshot {
  /** The connection whose read transaction holds the snapshot. */
  readonly reader: DatabaseSync
  readonly #path: string
  readonly #opened: DirectIoFile[] = []
  readonly #file: DirectIoFile
  readonly #wal: DirectIoFile | null
  readonly #pages: number
  readonly #pageBytes: number
  /** The number of WAL frames that belong to the snapshot. Zero if all frames have been checkpointed. */
  readonly #frames: number

  /** Throws errors from SQLite and the file system unchanged. Throws 'sql-busy' if continuous writes prevent taking the snapshot. */
  constructor(path: string, isAppRunning: boolean) {
    this.reader = openToRead(path)
    try {
      // Resolve symbolic links, because the WAL is next to the link's target.
      this.#path = realpathSync(path)
      this.reader.exec(`pragma busy_timeout = ${busyMs}`)
      this.#frames = begin(this.reader, path)
      this.#pages = pragma(this.reader, 'page_count') as number
      this.#pageBytes = pragma(this.reader, 'page_size') as number
      // Open the files now instead of when they are read, because a restore may replace the files at these paths in the meantime.
      this.#file = this.#open(this.#path, isAppRunning)
      this.#wal = this.#frames === 0 ? null : this.#open(`${this.#path}-wal`, false)
    } catch (error) {
      this.close()
      throw error
    }
  }

  /** An upper bound on the total size of the snapshot's chunks. */
  get bytes(): number {
    return (this.#pages + this.#frames) * this.#pageBytes
  }

  /** The chunks reproduce the snapshot if they are written in this order. Each is valid only until the next is read. */
  *chunks(): Generator<Chunk> {
    const size = this.#pages * this.#pageBytes
    const buffer = newChunk()
    for (let at = 0; at < size; at += chunkBytes) {
      const bytes = buffer.subarray(0, Math.min(chunkBytes, size - at))
      // Fill the pages past the end of the main file with zeros. Their content is in the WAL, which is copied next.
      yield { at, bytes: bytes.fill(0, this.#file.read(bytes, at)) }
    }
    const frame = Buffer.allocUnsafe(frameHeaderBytes + this.#pageBytes)
    for (let index = 0; this.#wal !== null && index < this.#frames; index++) {
      if (this.#wal.read(frame, headerBytes + index * frame.length) < frame.length)
        throw new HeadraceError('data-corrupt', `The WAL ${this.#path}-wal was truncated while it was being read. No backup was made.`)
      const page = frame.readUInt32BE(0)
      // Skip pages past the end of the database, which may have shrunk since this WAL frame was written.
      if (page <= this.#pages) yield { at: (page - 1) * this.#pageBytes, bytes: frame.subarray(frameHeaderBytes) }
    }
  }

  /**
   * Releases the snapshot, and checkpoints the WAL that has grown meanwhile. Otherwise the app would run this large
   * checkpoint itself, and its commands would have to wait.
   */
  checkpointWal(): void {
    const writer = openToWrite(this.#path)
    try {
      this.reader.exec('rollback')
      for (let checkpoints = 0; checkpoints < checkpointsMax; checkpoints++) writer.exec('pragma wal_checkpoint(passive)')
    } catch (error) {
      // The copy is complete, and a full disk makes it even more important. The app checkpoints its WAL once there is space.
      if (!isDiskFull(error)) throw error
    } finally {
      writer.close()
    }
  }

  close(): void {
    if (this.reader.isOpen) this.reader.close()
    for (const file of this.#opened.splice(0)) file.close()
  }

  #open(path: string, bypassCache: boolean): DirectIoFile {
    const file = new DirectIoFile(openSync(path, 'r'), 'read', bypassCache)
    this.#opened.push(file)
    return file
  }
}

/**
 * Begins the read transaction, and returns the number of WAL frames that belong to its snapshot. SQLite reports the
 * length of the WAL only outside a transaction, so a second connection queries the length. If a commit happens between
 * the two steps, both are retried.
 */
function begin(reader: DatabaseSync, path: string): number {
  const observer = openToRead(path)
  try {
    observer.exec(`pragma busy_timeout = ${busyMs}`)
    for (let attempts = 0; attempts < beginAttemptsMax; attempts++) {
      const before = pragma(observer, 'data_version')
      // A transaction's snapshot is fixed by its first read, so read something immediately.
      reader.exec('begin; pragma schema_version')
      const { log, checkpointed } = observer.prepare('pragma wal_checkpoint(noop)').get() as unknown as WalPages
      const isKnown = log >= 0 || pragma(reader, 'journal_mode') !== 'wal'
      // Copy no frames from a fully checkpointed WAL, because SQLite may restart that WAL at any time. Otherwise copy all frames,
      // because a partial checkpoint may have skipped any of them.
      if (isKnown && pragma(observer, 'data_version') === before) return log === checkpointed ? 0 : log
      reader.exec('rollback')
    }
  } finally {
    observer.close()
  }
  throw new HeadraceError('sql-busy', `${path} is being written continuously, so the backup could not begin. Try again.`)
}

function pragma(database: DatabaseSync, name: string): unknown {
  return (database.prepare(`pragma ${name}`).get() as Record<string, unknown>)[name]
}
