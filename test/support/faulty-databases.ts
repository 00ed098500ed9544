/**
 * The database engines for the tests that inject a fault at every step of a transaction or saga, and the faults that
 * apply to each engine.
 */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { onTestFinished } from 'vitest'
import type { ParticipantHandle } from '../../src/databases/participant-contract.ts'
import { mysql } from '../../src/entries/mysql.ts'
import { postgres } from '../../src/entries/postgres.ts'
import type { Fault } from './every-step.ts'
import { serverMissing } from './dev-servers/servers.ts'
import { newDatabase } from './shared-servers.ts'

const servers = ['postgres', 'mariadb'] as const
type Server = (typeof servers)[number]
export type Engine = Server | 'memory' | 'sqlite'

export const isServer = (engine: Engine): engine is Server => engine === 'postgres' || engine === 'mariadb'

const casesOf = (engines: readonly Engine[], faults: readonly Fault[]) =>
  engines.flatMap((engine) => faults.map((fault) => ({ engine, fault })))

export const faultCases = [
  ...casesOf(['memory', 'sqlite'], ['close', 'abort']),
  ...casesOf(servers, ['close', 'abort', 'cut', 'silence', 'silence-and-close']),
]

/** Returns a suffix for a test name that says why the test is skipped, or an empty string if the test runs. */
export function skipSuffix(engine: Engine): string {
  const missing = isServer(engine) ? serverMissing(engine) : null
  return missing === null ? '' : ` (skipped: ${missing})`
}

/** Returns the path for a temporary SQLite file that is deleted after the test. */
export function newFile(): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-test-steps-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  return join(folder, 'data.sqlite')
}

interface ServerDatabase {
  readonly port: number
  /**
   * Returns a handle that connects through the given port and has short timeouts. Without a port, the handle connects
   * directly and has the default timeouts.
   */
  handle(port?: number): ParticipantHandle
}

/** Creates a new database on the shared test server, with the tables of `schema`. */
export async function serverDatabase(server: Server, name: string, schema: string): Promise<ServerDatabase> {
  const url = await newDatabase(server)
  const handle = (port?: number): ParticipantHandle => {
    const proxyOptions =
      port === undefined ? {} : { url: url.replace(/:\d+\//, `:${port}/`), connectTimeoutMs: 2_000, statementTimeoutMs: 2_000 }
    return (server === 'postgres' ? postgres : mysql)(name, { url, schema, ...proxyOptions })
  }
  const participant = await handle().connect()
  await participant.migrate()
  await participant.close()
  return { port: Number(new URL(url).port), handle }
}
