/**
 * MySQL itself in the place of MariaDB, for tests: `HEADRACE_MYSQLD=/path/to/mysqld`.
 * MySQL takes ten seconds to make a data folder, so that is done once for each
 * program, and each server gets a copy.
 */
import { execFile } from 'node:child_process'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { testCacheFolder } from './cache-folder.ts'
import { fillDataFolder } from './data-template.ts'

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
export function copyMysqlData(program: string, data: string, args: readonly string[]): Promise<void> {
  const inputs = [...mysqldArgs, ...args]
  return fillDataFolder(data, {
    folder: testCacheFolder(),
    program,
    inputs,
    async initialise() {
      await promisify(execFile)(program, ['--no-defaults', '--initialize-insecure', `--datadir=${data}`, ...inputs])
      // This file holds the server's UUID, which each server must generate for itself.
      await rm(join(data, 'auto.cnf'))
    },
  })
}
