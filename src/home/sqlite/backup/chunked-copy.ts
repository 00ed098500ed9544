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
import { newChunk, DirectIoFile, chunkBytes } from './direct-io-file.ts'

/** What is written before it is brought to disk. A commit of an app waits for so much; without an app, fewer waits for the disk are faster. */
const unsyncedBytesMax = { besideApp: chunkBytes, alone: 16 * chunkBytes } as const
const pauseMsMax = 100

export interface Chunk {
  /** Its place in the file, in bytes. */
  readonly at: number
  readonly bytes: Uint8Array
}

/** Hears of each piece when it is done. */
export type OnChunk = (bytes: Uint8Array) => void

/** Each is valid until the next one is taken. Not for a file that SQLite has open in this process: its locks would be lost. */
export function* readChunks(path: string, bypassCache = false): Generator<Chunk & { readonly bypassedCache: boolean }> {
  const buffer = newChunk()
  const file = new DirectIoFile(openSync(path, 'r'), 'read', bypassCache)
  try {
    for (let at = 0, read = file.read(buffer, at); read > 0; at += read, read = file.read(buffer, at))
      yield { at, bytes: buffer.subarray(0, read), bypassedCache: file.bypassesCache }
  } finally {
    file.close()
  }
}

/** Is awaited after each piece that was read: the event loop turns. */
export type Throttle = () => Promise<void>

/** Beside an app it rests as long as it has worked: reading into the cache at full speed makes the p99 of callers five times as long, also at a low priority. */
export function createThrottle(isAppRunning: boolean): Throttle {
  let workedSince = performance.now()
  return async () => {
    await (isAppRunning ? pause(Math.min(pauseMsMax, performance.now() - workedSince)) : setImmediate())
    workedSince = performance.now()
  }
}

export interface WriteOptions {
  readonly isAppRunning: boolean
  readonly onChunk: OnChunk
  /** As for `createFile`. */
  readonly ownerOf?: string
}

/** Makes a private file, and resolves when it is on disk. */
export async function writeChunks(chunks: Iterable<Chunk>, path: string, options: WriteOptions): Promise<void> {
  const { isAppRunning, onChunk, ownerOf } = options
  const file = new DirectIoFile(createFile(path, ownerOf), 'write', isAppRunning)
  let unsynced = 0
  try {
    for (const { at, bytes } of chunks) {
      file.write(bytes, at)
      onChunk(bytes)
      unsynced += bytes.length
      if (unsynced < unsyncedBytesMax[isAppRunning ? 'besideApp' : 'alone']) continue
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
