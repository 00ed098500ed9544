/**
 * Stores the last batch that a node knows of, in a file on an in-memory file system. The node's next owner process can
 * read it, no matter how the previous process terminated. This costs one small write per batch.
 *
 * The information is used only for a log message, and is written after the batch has committed. So file errors, such as
 * a full disk, are ignored. The next process then just has less information.
 */
import { existsSync, openSync, readFileSync, writeSync } from 'node:fs'
import type { LastBatchStore, KnownBatch } from '../home/cluster-contract.ts'
import { writeFile } from '../std/os/private-files.ts'

/** Every write is padded to this size, so that it overwrites the previous one, and only the first write allocates space. */
const fileBytes = 64

export class LastBatchFile implements LastBatchStore {
  readonly #path: string
  #file: number | null = null

  constructor(path: string) {
    this.#path = path
  }

  read(): KnownBatch | null {
    try {
      const [server = '', batch, takenOn = '', at] = readFileSync(this.#path, 'utf8').trim().split(' ')
      return at === undefined ? null : { server, batch: Number(batch), takenOn, at: Number(at) }
    } catch {
      return null
    }
  }

  write({ server, batch, takenOn, at }: KnownBatch): void {
    try {
      this.#file ??= this.#open()
      writeSync(this.#file, `${server} ${batch} ${takenOn} ${at}`.padEnd(fileBytes), 0)
    } catch {
      // The file is written again after the next batch.
    }
  }

  #open(): number {
    if (!existsSync(this.#path)) writeFile(this.#path, '')
    return openSync(this.#path, 'r+')
  }
}
