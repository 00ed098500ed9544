/**
 * A SQLite file as it is at one moment, read as bytes while others write to it.
 *
 * A transaction that reads holds the moment. As long as it is open, SQLite moves no
 * later commit from the log into the file, and overwrites no frame that the file lacks.
 * So the moment is the file, with the frames of the log up to the moment written over
 * it: a page that is moved while it is read is among those frames.
 *
 * What must hold: a process that closes a descriptor of a file loses all locks that
 * SQLite holds for it on that file. So the descriptors are closed last, and no app may
 * run in this process.
 *
 * Format: https://www.sqlite.org/fileformat2.html#the_write_ahead_log
 */
import { openSync, realpathSync } from 'node:fs'
import type { DatabaseSyncInstance } from '@photostructure/sqlite'
import { openToRead, openToWrite } from '../../../connections/sqlite/file.ts'
import type { WalPages } from '../../../connections/sqlite/writer.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isDiskFull } from '../file.ts'
import { newChunk, DirectIoFile, chunkBytes } from './direct-io-file.ts'
import type { Chunk } from './chunked-copy.ts'
import { frameHeaderBytes, headerBytes } from '../wal-check.ts'

/** How long another program that holds a whole file is waited for, in milliseconds. */
const busyMs = 1_000
/** Tries to begin between two commits. One takes some microseconds. */
const beginAttemptsMax = 10_000
/** Each move of the log leaves what was committed meanwhile, which is less each time. */
const checkpointsMax = 3

export class Snapshot {
  /** Sees the moment. */
  readonly reader: DatabaseSyncInstance
  readonly #path: string
  readonly #opened: DirectIoFile[] = []
  readonly #file: DirectIoFile
  readonly #wal: DirectIoFile | null
  readonly #pages: number
  readonly #pageBytes: number
  /** Of the log, up to the moment; none when the file has them all. */
  readonly #frames: number

  /** Throws what SQLite and the file system throw, and 'sql-busy'. */
  constructor(path: string, isAppRunning: boolean) {
    this.reader = openToRead(path)
    try {
      // The log is beside the file that a link leads to.
      this.#path = realpathSync(path)
      this.reader.exec(`pragma busy_timeout = ${busyMs}`)
      this.#frames = begin(this.reader, path)
      this.#pages = pragma(this.reader, 'page_count') as number
      this.#pageBytes = pragma(this.reader, 'page_size') as number
      // Now, and not when they are read: a restore may give their names to other files.
      this.#file = this.#open(this.#path, isAppRunning)
      this.#wal = this.#frames === 0 ? null : this.#open(`${this.#path}-wal`, false)
    } catch (error) {
      this.close()
      throw error
    }
  }

  /** Of all pieces together, at most. */
  get bytes(): number {
    return (this.#pages + this.#frames) * this.#pageBytes
  }

  /** Written in this order they make the file of the moment. Each is valid until the next one is taken. */
  *chunks(): Generator<Chunk> {
    const size = this.#pages * this.#pageBytes
    const buffer = newChunk()
    for (let at = 0; at < size; at += chunkBytes) {
      const bytes = buffer.subarray(0, Math.min(chunkBytes, size - at))
      // Pages behind the end of the file are in the log.
      yield { at, bytes: bytes.fill(0, this.#file.read(bytes, at)) }
    }
    const frame = Buffer.allocUnsafe(frameHeaderBytes + this.#pageBytes)
    for (let index = 0; this.#wal !== null && index < this.#frames; index++) {
      if (this.#wal.read(frame, headerBytes + index * frame.length) < frame.length)
        throw new HeadraceError('data-corrupt', `The WAL ${this.#path}-wal was truncated while it was being read. No backup was made.`)
      const page = frame.readUInt32BE(0)
      // The file may have shrunk since this frame.
      if (page <= this.#pages) yield { at: (page - 1) * this.#pageBytes, bytes: frame.subarray(frameHeaderBytes) }
    }
  }

  /** Gives the moment up. The log has grown meanwhile: this process moves it into the file, where the app would hold its commands for it. */
  checkpointWal(): void {
    const writer = openToWrite(this.#path)
    try {
      this.reader.exec('rollback')
      for (let checkpoints = 0; checkpoints < checkpointsMax; checkpoints++) writer.exec('pragma wal_checkpoint(passive)')
    } catch (error) {
      // The copy is whole, and is needed all the more. The app moves its log when it has room.
      if (!isDiskFull(error)) throw error
    } finally {
      writer.close()
    }
  }

  close(): void {
    // The driver keeps a connection that is closed while there are statements of it: what it sees must be given up before.
    if (this.reader.isOpen && this.reader.isTransaction) this.reader.exec('rollback')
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
 * Begins the transaction, and returns the frames that belong to it. SQLite tells the length
 * of the log only outside of a transaction: another connection asks, and no commit may come between.
 */
function begin(reader: DatabaseSyncInstance, path: string): number {
  const observer = openToRead(path)
  try {
    observer.exec(`pragma busy_timeout = ${busyMs}`)
    for (let attempts = 0; attempts < beginAttemptsMax; attempts++) {
      const before = pragma(observer, 'data_version')
      // What it sees is settled by the first read.
      reader.exec('begin; pragma schema_version')
      const { log, checkpointed } = observer.prepare('pragma wal_checkpoint(noop)').get() as WalPages
      const isKnown = log >= 0 || pragma(reader, 'journal_mode') !== 'wal'
      // A log that the file has whole may be begun anew at any time. Of any other, a move may have left out any frame.
      if (isKnown && pragma(observer, 'data_version') === before) return log === checkpointed ? 0 : log
      reader.exec('rollback')
    }
  } finally {
    observer.close()
  }
  throw new HeadraceError('sql-busy', `${path} is being written continuously, so the backup could not begin. Try again.`)
}

function pragma(database: DatabaseSyncInstance, name: string): unknown {
  return (database.prepare(`pragma ${name}`).get() as Record<string, unknown>)[name]
}
