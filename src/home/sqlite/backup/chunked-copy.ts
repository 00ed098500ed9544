/**
 * Reads and writes files of any size in chunks, using one buffer, while an app may be using the same disk.
 *
 * The amount of written but unsynced data must stay small. Otherwise the operating system would buffer gigabytes and
 * flush them at once, and every commit of the app would wait behind that flush.
 */
import { fdatasyncSync, openSync } from 'node:fs'
import { setImmediate } from 'node:timers/promises'
import { pause } from '../../../std/async/backoff.ts'
import { createFile } from '../../../std/os/private-files.ts'
import { newChunk, DirectIoFile, chunkBytes } from './direct-io-file.ts'

/** A commit of a running app may have to wait for this much data. If no app is running, fewer syncs make the copy faster. */
const unsyncedBytesMax = { besideApp: chunkBytes, alone: 16 * chunkBytes } as const
const pauseMsMax = 100

export interface Chunk {
  /** The chunk's offset in the file. */
  readonly at: number
  readonly bytes: Uint8Array
}

/** Called with each chunk after it has been written. */
export type OnChunk = (bytes: Uint8Array) => void

/**
 * Reads a file in chunks. Each chunk is valid only until the next chunk is read. Do not use this on a file that SQLite
 * has open in this process, because closing the file would release SQLite's locks.
 */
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

/** A function to await after reading each chunk. It yields to the event loop. */
export type Throttle = () => Promise<void>

/**
 * Creates a throttle that, while the app is running, pauses for as long as the preceding work took. Reading into the
 * page cache at full speed increases the app's p99 latency fivefold, even at a low priority.
 */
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
  /** If the process runs as root, the new file is given to the OS user who owns this path. See `createFile`. */
  readonly ownerOf?: string
}

/** Writes the chunks to a new file with private permissions. Resolves when the file is synced to disk. */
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
      // Use the synchronous call instead of the thread pool. On a busy machine, every switch between threads waits for a CPU.
      fdatasyncSync(file.descriptor)
      unsynced = 0
      await setImmediate()
    }
    fdatasyncSync(file.descriptor)
  } finally {
    file.close()
  }
}
