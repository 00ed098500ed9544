/**
 * MySQL itself in the place of MariaDB, for tests: `HEADRACE_MYSQLD=/path/to/mysqld`.
 * MySQL takes ten seconds to make a data folder, so that is done once for each
 * program, and each server gets a copy.
 */
import { execFile } from 'node:child_process'
import { createHash } from 'node:crypto'
import { existsSync, mkdirSync, mkdtempSync, realpathSync, renameSync, statSync } from 'node:fs'
import { cp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { testCache } from './cache.ts'

/** The program that is started for "mariadb"; null: MariaDB. */
export const mysqld = (): string | null => process.env['HEADRACE_MYSQLD'] || null

/** For the name of a test of what only one of the two servers has: empty on that server, else why it is skipped. */
export const onlyOn = (server: 'MariaDB' | 'MySQL'): string =>
  (server === 'MySQL') === (mysqld() !== null) ? '' : ` (skipped: only on ${server})`

/** Small, quick to start, and like MariaDB without a binary log and without TLS, unless a test asks for them. */
export const mysqldArgs: readonly string[] = [
  '--skip-log-bin',
  '--auto-generate-certs=OFF',
  '--performance-schema=OFF',
  '--loose-mysqlx=OFF',
  '--loose-innodb-redo-log-capacity=8M',
]

/** Fills `data` for a new server. `args` are for the program when it has to make the first one. */
export async function copyMysqlData(program: string, data: string, args: readonly string[]): Promise<void> {
  const path = realpathSync(program)
  const { size, mtimeMs } = statSync(path)
  const cache = testCache()
  const first = join(cache, `mysql-${createHash('sha256').update(`${path} ${size} ${mtimeMs}`).digest('hex').slice(0, 16)}`)
  if (!existsSync(first)) {
    mkdirSync(cache, { recursive: true })
    const draft = mkdtempSync(`${first}-`)
    try {
      await promisify(execFile)(program, ['--no-defaults', '--initialize-insecure', `--datadir=${draft}`, ...mysqldArgs, ...args])
      // It names the server: each makes its own.
      await rm(join(draft, 'auto.cnf'))
      renameSync(draft, first)
    } catch (error) {
      await rm(draft, { recursive: true, force: true })
      // Another process may have been faster.
      if (!existsSync(first)) throw error
    }
  }
  await cp(first, data, { recursive: true })
}
