/**
 * Gives the run its own folder for what tests and killed nodes leave behind, and deletes the folder at the end. The folder
 * has the admin keys, the sockets of nodes, and Node's compile cache.
 *
 * If `/dev/shm` has enough space, the folder also has all temporary files, so no fsync waits for a disk. Data there
 * survives kill -9, as it does on a disk. Turning fsync off is no alternative, because Headrace checks that setting.
 */
import { chmodSync, existsSync, mkdtempSync, rmSync, statfsSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'

const memory = '/dev/shm'
const freeBytesMin = 6 * 1024 ** 3

export default function setup(): void {
  const hasMemory = existsSync(memory)
  const folder = mkdtempSync(join(hasMemory ? memory : tmpdir(), 'headrace-run-'))
  // PostgreSQL, and the nodes of some tests, run as other users.
  chmodSync(folder, 0o1777)
  process.env['XDG_STATE_HOME'] = mkdtempSync(join(folder, 'state-'))
  // The tests start thousands of processes, which would all compile the same modules.
  process.env['NODE_COMPILE_CACHE'] = join(folder, 'compile-cache')
  if (hasMemory) {
    process.env['RUNTIME_DIRECTORY'] = folder
    const { bavail, bsize } = statfsSync(memory)
    if (bavail * bsize >= freeBytesMin) process.env['TMPDIR'] = folder
  }
  // Unlike a teardown, this also runs after Ctrl-C.
  process.once('exit', () => rmSync(folder, { recursive: true, force: true, maxRetries: 3 }))
}
