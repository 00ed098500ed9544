/** Lists the SQL engines, for tests that run unchanged on all of them. Each engine can create a separate database for a test. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { onTestFinished } from 'vitest'
import { newDatabase } from '../shared-servers.ts'
import { detach } from '../../../src/std/async/detach.ts'
import { serverMissing } from '../dev-servers/servers.ts'
import { mysql } from '../../../src/databases/mysql/database.ts'
import type { ConnectOptions, Participant } from '../../../src/databases/participant-contract.ts'
import { postgres } from '../../../src/databases/postgres/database.ts'
import { sqlite } from '../../../src/databases/sqlite/database.ts'

export interface OpenOptions extends ConnectOptions {
  /** The port to connect to, such as the port of a proxy. Default: the server's own port. */
  readonly port?: number
  /** The timeout for connecting, and for calls outside a branch. */
  readonly limitMs?: number
  /** Additional SQL that runs after the default schema. */
  readonly extraSchema?: string
}

/** A migrated database with the table `item (id)`. Every participant that `open` returns is closed when the test finishes. */
export interface TestDatabase {
  /** The port of the database server. Undefined if the engine has no server. */
  readonly port?: number
  open(openOptions?: OpenOptions): Promise<Participant>
}

export interface Engine {
  readonly name: string
  /** The reason why the engine cannot be tested on this machine, or null if it can be tested. */
  readonly skipReason: string | null
  readonly hasServer: boolean
  createDatabase(): Promise<TestDatabase>
}

const schema = 'create table if not exists item (id varchar(60) primary key)'
const schemaOf = ({ extraSchema }: OpenOptions): string => (extraSchema === undefined ? schema : `${schema}; ${extraSchema}`)

let gidCounter = 0
/** Returns a global transaction id that is unique among all tests that share a server. */
export const newGid = (): string => `e_${process.pid}_${Date.now().toString(36)}_${gidCounter++}`

interface Settings {
  readonly schema: string
  readonly connectTimeoutMs: number
  readonly statementTimeoutMs: number
}

type Connect = (url: string, settings: Settings, options: ConnectOptions) => Promise<Participant>

function onServer(name: string, kind: 'postgres' | 'mariadb', connect: Connect): Engine {
  const createDatabase = async (): Promise<TestDatabase> => {
    const direct = new URL(await newDatabase(kind))
    const open = async (openOptions: OpenOptions = {}): Promise<Participant> => {
      const { port = direct.port, limitMs = 20_000 } = openOptions
      const { href } = Object.assign(new URL(direct), { port })
      return closedWithTest(
        await connect(href, { schema: schemaOf(openOptions), connectTimeoutMs: limitMs, statementTimeoutMs: limitMs }, openOptions),
      )
    }
    await (await open()).migrate()
    return { port: Number(direct.port), open }
  }
  return { name, skipReason: serverMissing(kind), hasServer: true, createDatabase }
}

async function inFile(): Promise<TestDatabase> {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-engines-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const file = join(folder, 'shop.sqlite')
  return {
    open: async (openOptions = {}) => closedWithTest(await sqlite('shop', { file, schema: schemaOf(openOptions) }).connect(openOptions)),
  }
}

function closedWithTest(participant: Participant): Participant {
  onTestFinished(() => participant.close())
  return participant
}

/**
 * Makes the participant's `close` also end the pool afterwards, as the pool's user would. `close` does not wait for the
 * pool, because the pool decides how long that takes.
 */
function withPool(participant: Participant, pool: { end(): Promise<void> }): Participant {
  const close = participant.close.bind(participant)
  return Object.assign(participant, {
    async close() {
      await close()
      detach(pool.end().catch(() => {}))
    },
  })
}

export const managedPoolEngines: readonly Engine[] = [
  onServer('PostgreSQL', 'postgres', (url, settings, options) => postgres('shop', { url, ...settings }).connect(options)),
  onServer('MariaDB', 'mariadb', (url, settings, options) => mysql('shop', { url, ...settings }).connect(options)),
]

export const engines: readonly Engine[] = [
  ...managedPoolEngines,
  onServer('PostgreSQL on a pool of the user', 'postgres', async (connectionString, settings, options) => {
    const pool = new pg.Pool({ connectionString, max: options.branchesMax ?? 10 }).on('error', () => {})
    return withPool(await postgres('shop', { pool, ...settings }).connect(options), pool)
  }),
  onServer('MariaDB on a pool of the user', 'mariadb', async (uri, settings, options) => {
    const pool = mysql2.createPool({ uri })
    return withPool(await mysql('shop', { pool, ...settings }).connect(options), pool)
  }),
  { name: 'SQLite', skipReason: null, hasServer: false, createDatabase: inFile },
]

/** Returns the title of a test or a test group for an engine. If the engine is skipped, the title includes the reason. */
export const titleOf = ({ name, skipReason }: Engine, what: string): string =>
  `${name}: ${what}${skipReason === null ? '' : ` (skipped: ${skipReason})`}`
