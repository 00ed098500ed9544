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
import { serverMissing } from '../../src/dev-servers/test-support/servers.ts'
import { sampled } from './sample.ts'
import { newDatabase } from './shared-servers.ts'

const servers = ['postgres', 'mariadb'] as const
type Server = (typeof servers)[number]
export type Engine = Server | 'memory' | 'sqlite'

export const isServer = (engine: Engine): engine is Server => engine === 'postgres' || engine === 'mariadb'

export interface FaultCase {
  readonly engine: Engine
  readonly fault: Fault
}

/**
 * Returns a sample of the cases that `casesOf` creates for each engine and fault. The faults 'close' and 'abort' have
 * hundreds of steps, so they run against database servers only with HEADRACE_CASES=all.
 */
export function sampledCases<Case>(casesOf: (faultCase: FaultCase) => Case[]): Case[] {
  const casesFor = (engines: readonly Engine[], faults: readonly Fault[]): Case[] =>
    engines.flatMap((engine) => faults.flatMap((fault) => casesOf({ engine, fault })))
  return [
    ...sampled(casesFor(['memory', 'sqlite'], ['close', 'abort']), 3),
    ...sampled(casesFor(servers, ['cut', 'silence', 'silence-and-close']), 1),
    ...sampled(casesFor(servers, ['close', 'abort']), 0),
  ]
}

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
