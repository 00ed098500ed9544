/** Where the processes of a node meet: a private folder, gone with the node. */
import { accessSync, constants } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { makeTemporaryFolder } from '../std/private-files.ts'

export interface NodePaths {
  readonly folder: string
  /** Where edges find the owner: a socket, or a pipe on Windows. */
  readonly owner: string
  /** Where the owner finds the reader. */
  readonly reader: string
  /** Files of signs (`signs.ts`). */
  readonly batchSigns: string
  readonly checkSigns: string
  readonly querySigns: string
  /** The last batch that the node knows of (`batch-file.ts`). */
  readonly lastBatch: string
}

export function makePaths(): NodePaths {
  const folder = makeTemporaryFolder(join(memoryFolder(), 'headrace-'))
  const meeting = (name: string): string => (process.platform === 'win32' ? `\\\\.\\pipe\\${basename(folder)}-${name}` : join(folder, name))
  return {
    folder,
    owner: meeting('owner'),
    reader: meeting('reader'),
    batchSigns: join(folder, 'batch'),
    checkSigns: join(folder, 'check'),
    querySigns: join(folder, 'queries'),
    lastBatch: join(folder, 'last-batch'),
  }
}

/** A file there never waits for a disk. */
function memoryFolder(): string {
  const shared = '/dev/shm'
  try {
    accessSync(shared, constants.W_OK)
    return shared
  } catch {
    return tmpdir()
  }
}
