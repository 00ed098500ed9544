/**
 * The paths of the sockets and files through which the processes of a node communicate. They are in a private temporary
 * folder, which is deleted when the node stops.
 */
import { accessSync, constants } from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { makeTemporaryFolder } from '../std/os/private-files.ts'

/**
 * The role of a process that runs `reader-main.ts`. The reader runs queries, and the authenticator runs the app's
 * `identify` check. They are separate processes because commands wait for the check, and a query can block or terminate
 * its process.
 */
export type ReaderRole = 'reader' | 'authenticator'

export interface NodePaths {
  readonly folder: string
  /** The socket (a named pipe on Windows) on which edges connect to the owner. */
  readonly owner: string
  /** The socket on which edges connect to the owner of a partition. Each partition's process has its own folder. */
  readonly partition: string
  /** The socket on which the owner connects to each of these processes, and the heartbeat file of that process. */
  readonly readers: Readonly<Record<ReaderRole, { readonly socket: string; readonly heartbeatFile: string }>>
  readonly batchHeartbeatFile: string
  readonly validationHeartbeatFile: string
  readonly lastBatch: string
}

export function makePaths(parent = memoryFolder()): NodePaths {
  const folder = makeTemporaryFolder(join(parent, 'headrace-'))
  const socketPath = (name: string): string =>
    process.platform === 'win32' ? `\\\\.\\pipe\\${basename(folder)}-${name}` : join(folder, name)
  return {
    folder,
    owner: socketPath('owner'),
    partition: socketPath('partition'),
    readers: {
      reader: { socket: socketPath('reader'), heartbeatFile: join(folder, 'queries') },
      authenticator: { socket: socketPath('auth'), heartbeatFile: join(folder, 'identities') },
    },
    batchHeartbeatFile: join(folder, 'batch'),
    validationHeartbeatFile: join(folder, 'check'),
    lastBatch: join(folder, 'last-batch'),
  }
}

/**
 * Returns a memory-backed folder, in which file access never waits for a disk. Falls back to the system's temporary folder.
 * The first choice is the service's runtime directory, because systemd deletes that folder even if the node is killed.
 */
function memoryFolder(): string {
  const [runtimeDirectory] = (process.env['RUNTIME_DIRECTORY'] ?? '').split(':')
  return [runtimeDirectory ?? '', '/dev/shm'].find(isWritable) ?? tmpdir()
}

function isWritable(folder: string): boolean {
  try {
    accessSync(folder, constants.W_OK)
    return true
  } catch {
    return false
  }
}
