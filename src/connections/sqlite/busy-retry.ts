/**
 * Retries an operation while another process holds the write lock of a SQLite file. A file allows only one writer at a
 * time across all processes. The driver is synchronous, so a long `busy_timeout` would block the event loop.
 * Connections therefore wait only a few milliseconds themselves, and this file does the rest of the waiting
 * asynchronously.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { sqliteError } from './errors.ts'

const retryBaseMs = 1
const retryMaxMs = 20

/**
 * Runs `action`, and retries it while another process is writing to the file, until `deadline` (a `performance.now()`
 * time). `action` must not leave a transaction open when it throws. Throws 'sql-busy' after the deadline, and rethrows
 * any other error immediately.
 *
 * An aborted signal only cuts short the pause between attempts. `action` must check for the abort itself and throw the
 * appropriate error.
 */
export async function retryWhileBusy<T>(name: string, deadline: number, action: () => T, signal?: AbortSignal): Promise<T> {
  for (let attempt = 0; ; attempt++) {
    try {
      return action()
    } catch (error) {
      const translated = sqliteError(name, error)
      if (translated.code !== 'sql-busy') throw translated
      const leftMs = deadline - performance.now()
      if (leftMs <= 0)
        throw new HeadraceError('sql-busy', `Other processes wrote to the SQLite file '${name}' for too long without a gap. Try again.`, {
          details: { database: name },
          retryAfterMs: 100,
        })
      await pause(Math.min(leftMs, backoffMs(attempt, retryBaseMs, retryMaxMs)), signal)
    }
  }
}
