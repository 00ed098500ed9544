/**
 * A SQLite file has one writer at a time, among all processes. The driver is
 * synchronous, so a long `busy_timeout` would stop the event loop: connections
 * wait for a few milliseconds themselves, and the rest is waited for here.
 */
import { backoffMs, pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { sqliteError } from './errors.ts'

const retryBaseMs = 1
const retryMaxMs = 20

/**
 * Runs `action`, and again while another process writes to the file, until
 * `deadline` on `performance.now()`. `action` must leave no transaction open when it
 * throws. Throws 'sql-busy' past the deadline, and other errors of `action` at once.
 * An aborted signal ends the pause: `action` then says what it means.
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
