/** Starts a dedicated MariaDB server for a test, in a temporary folder. MySQL can be used instead (see `mysql.ts`). */
import { execFile } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { programPath } from './binaries.ts'
import { fillDataFolder, templatesFolder } from './data-template.ts'
import { copyMysqlData, mysqld, mysqldArgs } from './mysql.ts'
import { type Server, startServer } from './server-process.ts'

export interface MariadbServerOptions {
  /** Server settings by name, such as `{ max_connections: 20 }`. */
  readonly settings?: Readonly<Record<string, string | number>> | undefined
  /** Additional arguments for `mariadbd`, such as `['--innodb-lock-wait-timeout=1']`. */
  readonly args?: readonly string[] | undefined
  /** Where the temporary folder of the server is created. Default: the system's folder for temporary files. */
  readonly parentFolder?: string | undefined
}

/**
 * Starts MariaDB with the user `root`, no password, and an empty utf8mb4 database named `test`. The data survives
 * `restart`, both after a graceful stop and after SIGKILL (`hard`).
 */
export function startMariadb(options: MariadbServerOptions = {}): Promise<Server> {
  const { args = [], settings = {} } = options
  const asRoot = process.getuid?.() === 0 ? ['--user=root'] : []
  const mysql = mysqld()
  return startServer({
    name: 'mariadb',
    parentFolder: options.parentFolder,
    stopSignal: 'SIGTERM',
    readyLine: /ready for connections/,
    async prepare(directory) {
      const data = join(directory, 'data')
      mkdirSync(data)
      // A starting server deletes the temporary tables of all servers that share its temporary folder.
      const tmp = join(directory, 'tmp')
      mkdirSync(tmp)
      if (mysql !== null) await copyMysqlData(mysql, data, asRoot)
      else await fillMariadbData(data, tmp, asRoot)
      writeFileSync(
        join(directory, 'init.sql'),
        "CREATE USER IF NOT EXISTS 'root'@'127.0.0.1';\nGRANT ALL PRIVILEGES ON *.* TO 'root'@'127.0.0.1' WITH GRANT OPTION;\nCREATE DATABASE IF NOT EXISTS test CHARACTER SET utf8mb4;\n",
      )
    },
    command: (directory, port) => ({
      program: mysql ?? programPath('mariadbd'),
      args: [
        ...[
          '--no-defaults',
          `--datadir=${join(directory, 'data')}`,
          `--tmpdir=${join(directory, 'tmp')}`,
          `--port=${port}`,
          '--bind-address=127.0.0.1',
          `--socket=${join(directory, 's')}`,
        ],
        ...[
          `--pid-file=${join(directory, 'pid')}`,
          `--init-file=${join(directory, 'init.sql')}`,
          '--skip-name-resolve',
          '--innodb-buffer-pool-size=64M',
          ...asRoot,
          ...(mysql === null ? [] : mysqldArgs),
        ],
        ...Object.entries(settings).map(([name, value]) => `--${name.replaceAll('_', '-')}=${value}`),
        ...args,
      ],
    }),
    url: (port) => `mysql://root@127.0.0.1:${port}/test`,
  })
}

function fillMariadbData(data: string, tmp: string, asRoot: readonly string[]): Promise<void> {
  // A small redo log makes the template quick to copy. The server resizes the log to its configured size when it starts.
  const args = ['--auth-root-authentication-method=normal', '--skip-test-db', '--innodb-log-file-size=4M', ...asRoot]
  return fillDataFolder(data, {
    folder: templatesFolder(),
    program: programPath('mariadbd'),
    inputs: args,
    initialise: () =>
      promisify(execFile)(programPath('mariadb-install-db'), ['--no-defaults', `--datadir=${data}`, ...args], {
        env: { ...process.env, TMPDIR: tmp },
      }),
  })
}
