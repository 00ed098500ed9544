/** Where the processes of a node meet: a private folder, gone with the node. */
import { accessSync, constants } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { makeTemporaryFolder } from '../std/os/private-files.ts'

/**
 * What a process that runs `reader-main.ts` is for: the reader runs queries, and the authenticator runs the check of
 * `identify`. They are two processes because commands wait for the check, and a query can block or end its process.
 */
export type ReaderRole = 'reader' | 'authenticator'

export interface NodePaths {
  readonly folder: string
  /** Where edges find the owner: a socket, or a pipe on Windows. */
  readonly owner: string
  /** For each role, the socket where the owner finds the process, and the file of its signs. */
  readonly readers: Readonly<Record<ReaderRole, { readonly socket: string; readonly signs: string }>>
  /** Files of signs (`heartbeat-file.ts`). */
  readonly batchSigns: string
  readonly checkSigns: string
  /** The last batch that the node knows of (`last-batch-file.ts`). */
  readonly lastBatch: string
}

export function makePaths(): NodePaths {
  const folder = makeTemporaryFolder(join(memoryFolder(), 'headrace-'))
  const socketPath = (name: string): string =>
    process.platform === 'win32' ? `\\\\.\\pipe\\${basename(folder)}-${name}` : join(folder, name)
  return {
    folder,
    owner: socketPath('owner'),
    readers: {
      reader: { socket: socketPath('reader'), signs: join(folder, 'queries') },
      authenticator: { socket: socketPath('auth'), signs: join(folder, 'identities') },
    },
    batchSigns: join(folder, 'batch'),
    checkSigns: join(folder, 'check'),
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
