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
import type { LogPages } from '../../../connections/sqlite/writer.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { isFull } from '../file.ts'
import { newPiece, PieceFile, pieceBytes } from './direct-io-file.ts'
import type { Piece } from './chunked-copy.ts'
import { frameHeaderBytes, headerBytes } from '../wal-check.ts'

/** How long another program that holds a whole file is waited for, in milliseconds. */
const busyMs = 1_000
/** Tries to begin between two commits. One takes some microseconds. */
const beginsMax = 10_000
/** Each move of the log leaves what was committed meanwhile, which is less each time. */
const movesMax = 3

export class Snapshot {
  /** Sees the moment. */
  readonly reader: DatabaseSyncInstance
  readonly #path: string
  readonly #opened: PieceFile[] = []
  readonly #file: PieceFile
  readonly #log: PieceFile | null
  readonly #pages: number
  readonly #pageBytes: number
  /** Of the log, up to the moment; none when the file has them all. */
  readonly #frames: number

  /** Throws what SQLite and the file system throw, and 'sql-busy'. */
  constructor(path: string, isBesideApp: boolean) {
    this.reader = openToRead(path)
    try {
      // The log is beside the file that a link leads to.
      this.#path = realpathSync(path)
      this.reader.exec(`pragma busy_timeout = ${busyMs}`)
      this.#frames = begin(this.reader, path)
      this.#pages = pragma(this.reader, 'page_count') as number
      this.#pageBytes = pragma(this.reader, 'page_size') as number
      // Now, and not when they are read: a restore may give their names to other files.
      this.#file = this.#open(this.#path, isBesideApp)
      this.#log = this.#frames === 0 ? null : this.#open(`${this.#path}-wal`, false)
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
  *pieces(): Generator<Piece> {
    const size = this.#pages * this.#pageBytes
    const buffer = newPiece()
    for (let at = 0; at < size; at += pieceBytes) {
      const bytes = buffer.subarray(0, Math.min(pieceBytes, size - at))
      // Pages behind the end of the file are in the log.
      yield { at, bytes: bytes.fill(0, this.#file.read(bytes, at)) }
    }
    const frame = Buffer.allocUnsafe(frameHeaderBytes + this.#pageBytes)
    for (let index = 0; this.#log !== null && index < this.#frames; index++) {
      if (this.#log.read(frame, headerBytes + index * frame.length) < frame.length)
        throw new HeadraceError('data-corrupt', `The WAL ${this.#path}-wal was truncated while it was being read. No backup was made.`)
      const page = frame.readUInt32BE(0)
      // The file may have shrunk since this frame.
      if (page <= this.#pages) yield { at: (page - 1) * this.#pageBytes, bytes: frame.subarray(frameHeaderBytes) }
    }
  }

  /** Gives the moment up. The log has grown meanwhile: this process moves it into the file, where the app would hold its commands for it. */
  moveLog(): void {
    const mover = openToWrite(this.#path)
    try {
      this.reader.exec('rollback')
      for (let moves = 0; moves < movesMax; moves++) mover.exec('pragma wal_checkpoint(passive)')
    } catch (error) {
      // The copy is whole, and is needed all the more. The app moves its log when it has room.
      if (!isFull(error)) throw error
    } finally {
      mover.close()
    }
  }

  close(): void {
    // The driver keeps a connection that is closed while there are statements of it: what it sees must be given up before.
    if (this.reader.isOpen && this.reader.isTransaction) this.reader.exec('rollback')
    if (this.reader.isOpen) this.reader.close()
    for (const file of this.#opened.splice(0)) file.close()
  }

  #open(path: string, pastCache: boolean): PieceFile {
    const file = new PieceFile(openSync(path, 'r'), 'read', pastCache)
    this.#opened.push(file)
    return file
  }
}

/**
 * Begins the transaction, and returns the frames that belong to it. SQLite tells the length
 * of the log only outside of a transaction: another connection asks, and no commit may come between.
 */
function begin(reader: DatabaseSyncInstance, path: string): number {
  const witness = openToRead(path)
  try {
    witness.exec(`pragma busy_timeout = ${busyMs}`)
    for (let begins = 0; begins < beginsMax; begins++) {
      const before = pragma(witness, 'data_version')
      // What it sees is settled by the first read.
      reader.exec('begin; pragma schema_version')
      const { log, checkpointed } = witness.prepare('pragma wal_checkpoint(noop)').get() as LogPages
      const isKnown = log >= 0 || pragma(reader, 'journal_mode') !== 'wal'
      // A log that the file has whole may be begun anew at any time. Of any other, a move may have left out any frame.
      if (isKnown && pragma(witness, 'data_version') === before) return log === checkpointed ? 0 : log
      reader.exec('rollback')
    }
  } finally {
    witness.close()
  }
  throw new HeadraceError('sql-busy', `${path} is being written continuously, so the backup could not begin. Try again.`)
}

function pragma(database: DatabaseSyncInstance, name: string): unknown {
  return (database.prepare(`pragma ${name}`).get() as Record<string, unknown>)[name]
}
