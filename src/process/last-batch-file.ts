/**
 * The last batch that a node knows of, in a file in memory: the next owner process of
 * the node finds it there, however the last one ended. It costs one small write a batch.
 *
 * It serves a line of the log, and is written when a batch is committed already. So a
 * file that fails, as on a full disk, fails nothing else: the next process knows less.
 */
import { existsSync, openSync, readFileSync, writeSync } from 'node:fs'
import type { LastBatchStore, KnownBatch } from '../home/cluster-contract.ts'
import { writeFile } from '../std/os/private-files.ts'

/** Each write has this size, so it covers the one before, and only the first needs room. */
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
      // The next batch tries again.
    }
  }

  #open(): number {
    if (!existsSync(this.#path)) writeFile(this.#path, '')
    return openSync(this.#path, 'r+')
  }
}
