/** Every SQL engine with a database of its own, for tests that are the same on all of them. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import mysql2 from 'mysql2/promise'
import pg from 'pg'
import { onTestFinished } from 'vitest'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { detach } from '../../std/async/detach.ts'
import { serverMissing } from '../../dev-servers/test-support/servers.ts'
import { mysql } from '../mysql/database.ts'
import type { ConnectOptions, Participant } from '../participant-contract.ts'
import { postgres } from '../postgres/database.ts'
import { sqlite } from '../sqlite/database.ts'

export interface OpenOptions extends ConnectOptions {
  /** Where the server is reached. Default: directly. */
  readonly port?: number
  /** For connecting, and for calls outside of a branch. */
  readonly limitMs?: number
  /** SQL that follows the schema. */
  readonly extraSchema?: string
}

/** A migrated database with the table `item (id)`. What is opened is closed with the test. */
export interface TestDatabase {
  /** None without a server. */
  readonly port?: number
  open(openOptions?: OpenOptions): Promise<Participant>
}

export interface Engine {
  readonly name: string
  /** Why it cannot be tested here; null when it can. */
  readonly skipReason: string | null
  readonly hasServer: boolean
  createDatabase(): Promise<TestDatabase>
}

const schema = 'create table if not exists item (id varchar(60) primary key)'
const schemaOf = ({ extraSchema }: OpenOptions): string => (extraSchema === undefined ? schema : `${schema}; ${extraSchema}`)

let gidCounter = 0
/** Also among all tests that share a server. */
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

/** The pool ends after the participant, as its user would end it. How long that takes is up to the pool. */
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

/** The name of a test or a group on an engine, with the reason when it is skipped. */
export const titleOf = ({ name, skipReason }: Engine, what: string): string =>
  `${name}: ${what}${skipReason === null ? '' : ` (skipped: ${skipReason})`}`
