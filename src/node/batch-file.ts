/**
 * The last batch that a node knows of, in a file in memory: the next owner process of
 * the node finds it there, however the last one ended. It costs one small write a batch.
 */
import { existsSync, openSync, readFileSync, writeSync } from 'node:fs'
import type { BatchMemory, ServerBatch } from '../home/nodes-contract.ts'
import { writeFile } from '../std/private-files.ts'

/** Each write has this size, so none needs more room than the file has. */
const fileBytes = 64

export class BatchFile implements BatchMemory {
  readonly #path: string
  readonly #file: number

  constructor(path: string) {
    if (!existsSync(path)) writeFile(path, ''.padEnd(fileBytes))
    this.#path = path
    this.#file = openSync(path, 'r+')
  }

  read(): ServerBatch | null {
    const [server, batch] = readFileSync(this.#path, 'utf8').trim().split(' ')
    return server === undefined || batch === undefined ? null : { server, batch: Number(batch) }
  }

  write({ server, batch }: ServerBatch): void {
    writeSync(this.#file, `${server} ${batch}`.padEnd(fileBytes), 0)
  }
}
