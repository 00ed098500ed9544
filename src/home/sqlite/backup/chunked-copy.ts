/**
 * Reads and writes files of any size in pieces, with one buffer, beside an app that uses the same disk.
 *
 * What must hold: little is written that is not on disk yet. The system would gather
 * gigabytes and write them at once, and each commit of the app would wait behind them.
 */
import { fdatasyncSync, openSync } from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import { pause } from '../../../std/async/backoff.ts'
import { createFile } from '../../../std/os/private-files.ts'
import { newPiece, PieceFile, pieceBytes } from './direct-io-file.ts'

/** What is written before it is brought to disk. A commit of an app waits for so much; without an app, fewer waits for the disk are faster. */
const unsyncedBytesMax = { besideApp: pieceBytes, alone: 16 * pieceBytes } as const
const restMsMax = 100

export interface Piece {
  /** Its place in the file, in bytes. */
  readonly at: number
  readonly bytes: Uint8Array
}

/** Hears of each piece when it is done. */
export type OnPiece = (bytes: Uint8Array) => void

/** Each is valid until the next one is taken. Not for a file that SQLite has open in this process: its locks would be lost. */
export function* piecesOf(path: string, pastCache = false): Generator<Piece & { readonly passedCache: boolean }> {
  const buffer = newPiece()
  const file = new PieceFile(openSync(path, 'r'), 'read', pastCache)
  try {
    for (let at = 0, read = file.read(buffer, at); read > 0; at += read, read = file.read(buffer, at))
      yield { at, bytes: buffer.subarray(0, read), passedCache: file.passesCache }
  } finally {
    file.close()
  }
}

/** Is awaited after each piece that was read: the event loop turns. */
export type Rest = () => Promise<void>

/** Beside an app it rests as long as it has worked: reading into the cache at full speed makes the p99 of callers five times as long, also at a low priority. */
export function rester(isBesideApp: boolean): Rest {
  let workedSince = performance.now()
  return async () => {
    await (isBesideApp ? pause(Math.min(restMsMax, performance.now() - workedSince)) : setImmediate())
    workedSince = performance.now()
  }
}

export interface WriteOptions {
  readonly isBesideApp: boolean
  readonly onPiece: OnPiece
  /** As for `createFile`. */
  readonly ownerOf?: string
}

/** Makes a private file, and resolves when it is on disk. */
export async function writePieces(pieces: Iterable<Piece>, path: string, options: WriteOptions): Promise<void> {
  const { isBesideApp, onPiece, ownerOf } = options
  const file = new PieceFile(createFile(path, ownerOf), 'write', isBesideApp)
  let unsynced = 0
  try {
    for (const { at, bytes } of pieces) {
      file.write(bytes, at)
      onPiece(bytes)
      unsynced += bytes.length
      if (unsynced < unsyncedBytesMax[isBesideApp ? 'besideApp' : 'alone']) continue
      // Not in another thread: on a busy machine, each change of threads waits for a processor.
      fdatasyncSync(file.descriptor)
      unsynced = 0
      await setImmediate()
    }
    fdatasyncSync(file.descriptor)
  } finally {
    file.close()
  }
}
