/**
 * A file that is read or written at given places. Beside an app, whole pieces go past the cache of the
 * system where that is possible (`O_DIRECT`, on Linux): gigabytes that are used once would push
 * out what the app needs, and its commits wait while the system finds the memory for them.
 */
import { closeSync, constants, openSync, readSync, writeSync } from 'node:fs'
import { HeadraceError } from '../../../std/errors/errors.ts'

/** What is read at once. */
export const chunkBytes = 1024 ** 2
/** What the disk is asked for at once, past the cache. A commit of the app waits behind several of these. */
const stepBytes = chunkBytes / 4

/** Past the cache, memory must begin at a page. That of a buffer which can grow does. */
export const newChunk = (): Buffer => Buffer.from(new ArrayBuffer(chunkBytes, { maxByteLength: chunkBytes }), 0, chunkBytes)

/** `readSync` or `writeSync`. */
type Transfer = (file: number, bytes: Uint8Array, from: number, length: number, at: number) => number

export class DirectIoFile {
  readonly descriptor: number
  readonly #uncached: number | null
  #wasRefused = false

  /** Takes the descriptor over. */
  constructor(descriptor: number, mode: 'read' | 'write', bypassCache: boolean) {
    this.descriptor = descriptor
    this.#uncached = bypassCache ? openUncached(descriptor, mode) : null
  }

  get bypassesCache(): boolean {
    return this.#uncached !== null && !this.#wasRefused
  }

  /** Returns how many bytes there were: fewer only at the end of the file. */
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

  /** As many whole steps as go past the cache. Returns their bytes. */
  #transferDirect(transfer: Transfer, bytes: Uint8Array, at: number): number {
    let done = 0
    try {
      for (let moved = stepBytes; moved === stepBytes && done + stepBytes <= bytes.length; done += moved)
        moved = transfer(this.#uncached as number, bytes, done, stepBytes, at + done)
    } catch (error) {
      // Some file systems open a file so, and refuse when it is used.
      if ((error as NodeJS.ErrnoException).code !== 'EINVAL') throw error
      this.#wasRefused = true
    }
    return done
  }
}

/** The same file, whatever has its name by now. */
function openUncached(descriptor: number, mode: 'read' | 'write'): number | null {
  if (process.platform !== 'linux') return null
  try {
    return openSync(`/proc/self/fd/${descriptor}`, constants.O_DIRECT | (mode === 'read' ? constants.O_RDONLY : constants.O_WRONLY))
  } catch {
    return null
  }
}
