/** A fixture for the tests of `headrace migrate`: an app with databases on PostgreSQL and MariaDB. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Finding } from '../../src/databases/participant-contract.ts'
import { type Server, serverMissing, startMariadb } from '../support/dev-servers/servers.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { appText } from './databases.ts'
import { type CliResult, headrace, temporaryFolder } from './headrace.ts'

export const missing = serverMissing('postgres') ?? serverMissing('mariadb')

export interface Migration {
  readonly ok: boolean
  readonly databases: readonly {
    readonly name: string
    readonly reached: boolean
    readonly migrated: boolean | null
    readonly error: { readonly code: string; readonly message: string } | null
    readonly findings: readonly Finding[]
  }[]
  readonly skipped: readonly { readonly name: string; readonly engine: string }[]
}

interface Urls {
  readonly STOCK_URL: string
  readonly WALLET_URL: string
}

export interface MigrationFixture {
  /** A temporary folder for the test's files. */
  readonly folder: string
  /** The path of the app file. */
  readonly file: string
  readonly databaseUrl: string
  /** A dedicated MariaDB server, because a prepared transaction on MariaDB is visible to all users of the server. */
  readonly maria: Server
  readonly environment: Readonly<Record<keyof Urls, string>>
  migrate(args: readonly string[], more?: Partial<Urls>): Promise<CliResult>
  close(): Promise<void>
}

export async function openMigrationFixture(): Promise<MigrationFixture> {
  const folder = temporaryFolder()
  const file = join(folder.path, 'app.ts')
  writeFileSync(file, appText)
  const [databaseUrl, maria] = await Promise.all([newDatabase('postgres'), startMariadb()])
  const environment = { STOCK_URL: databaseUrl, WALLET_URL: maria.url }
  return {
    folder: folder.path,
    file,
    databaseUrl,
    maria,
    environment,
    migrate: (args, more = {}) => headrace(['migrate', file, ...args], { environment: { ...environment, ...more } }),
    async close() {
      await maria.stop()
      folder.drop()
    },
  }
}
