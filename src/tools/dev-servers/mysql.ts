/**
 * Lets tests run on MySQL instead of MariaDB. To enable this, set `HEADRACE_MYSQLD=/path/to/mysqld`.
 *
 * MySQL takes ten seconds to initialise a data folder. So the folder is initialised once per MySQL binary, and each
 * server gets a copy.
 */
import { execFile } from 'node:child_process'
import { rm } from 'node:fs/promises'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { testCacheFolder } from './cache-folder.ts'
import { fillDataFolder } from './data-template.ts'

/** Returns the path of the MySQL binary that tests start instead of MariaDB, or null if tests use MariaDB. */
export const mysqld = (): string | null => process.env['HEADRACE_MYSQLD'] || null

/** Arguments that make MySQL small and quick to start. As in MariaDB, the binary log and TLS are off unless a test enables them. */
export const mysqldArgs: readonly string[] = [
  '--skip-log-bin',
  '--auto-generate-certs=OFF',
  '--performance-schema=OFF',
  '--loose-mysqlx=OFF',
  '--loose-innodb-redo-log-capacity=8M',
]

/** `args` are passed to `program` if the template must be initialised first. */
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
