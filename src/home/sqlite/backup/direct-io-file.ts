/**
 * A file that is read or written at given offsets. While an app is running, whole blocks bypass the operating system's
 * page cache where possible (`O_DIRECT` on Linux). Otherwise gigabytes of data that is used only once would evict the
 * app's pages, and the app's commits would wait while the system reclaims memory.
 */
import { closeSync, constants, openSync, readSync, writeSync } from 'node:fs'
import { HeadraceError } from '../../../std/errors/errors.ts'

export const chunkBytes = 1024 ** 2
/** The size of one direct I/O request. A commit of the app can wait behind several of these requests. */
const stepBytes = chunkBytes / 4

/** Direct I/O needs page-aligned memory, and a resizable `ArrayBuffer` is page-aligned. */
export const newChunk = (): Buffer => Buffer.from(new ArrayBuffer(chunkBytes, { maxByteLength: chunkBytes }), 0, chunkBytes)

/** The common signature of `readSync` and `writeSync`. */
type Transfer = (file: number, bytes: Uint8Array, from: number, length: number, at: number) => number

export class DirectIoFile {
  readonly descriptor: number
  readonly #uncached: number | null
  #wasRefused = false

  /** Takes ownership of the descriptor, which `close` will close. */
  constructor(descriptor: number, mode: 'read' | 'write', bypassCache: boolean) {
    this.descriptor = descriptor
    this.#uncached = bypassCache ? openUncached(descriptor, mode) : null
  }

  get bypassesCache(): boolean {
    return this.#uncached !== null && !this.#wasRefused
  }

  /** Returns the number of bytes read. The number is less than the buffer's length only at the end of the file. */
  read(bytes: Uint8Array, at: number): number {
    return this.#transfer(readSync, bytes, at)
  }

  write(bytes: Uint8Array, at: number): void {
    const written = this.#transfer(writeSync, bytes, at)
    if (written < bytes.length)
      throw new HeadraceError('disk-full', `The file system accepted only ${written} of ${bytes.length} bytes of a copy.`)
  }

  close(): void {
    try {
      if (this.#uncached !== null) closeSync(this.#uncached)
    } finally {
      closeSync(this.descriptor)
    }
  }

  #transfer(transfer: Transfer, bytes: Uint8Array, at: number): number {
    let done = this.bypassesCache ? this.#transferDirect(transfer, bytes, at) : 0
    for (let moved = 1; moved > 0 && done < bytes.length; done += moved)
      moved = transfer(this.descriptor, bytes, done, bytes.length - done, at + done)
    return done
  }

  /** Transfers as many whole blocks of `stepBytes` as possible with direct I/O. Returns the number of bytes transferred. */
  #transferDirect(transfer: Transfer, bytes: Uint8Array, at: number): number {
    let done = 0
    try {
      for (let moved = stepBytes; moved === stepBytes && done + stepBytes <= bytes.length; done += moved)
        moved = transfer(this.#uncached as number, bytes, done, stepBytes, at + done)
    } catch (error) {
      // Some file systems allow opening a file with `O_DIRECT`, but then reject reads and writes with EINVAL.
      if ((error as NodeJS.ErrnoException).code !== 'EINVAL') throw error
      this.#wasRefused = true
    }
    return done
  }
}

/** Reopens the descriptor's file with `O_DIRECT`, even if its path has another file by now. Null without direct I/O. */
function openUncached(descriptor: number, mode: 'read' | 'write'): number | null {
  if (process.platform !== 'linux') return null
  try {
    return openSync(`/proc/self/fd/${descriptor}`, constants.O_DIRECT | (mode === 'read' ? constants.O_RDONLY : constants.O_WRONLY))
  } catch {
    return null
  }
}
