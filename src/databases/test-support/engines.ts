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

export interface Opening extends ConnectOptions {
  /** Where the server is reached. Default: directly. */
  readonly port?: number
  /** For connecting, and for calls outside of a branch. */
  readonly limitMs?: number
  /** SQL that follows the schema. */
  readonly change?: string
}

/** A migrated database with the table `item (id)`. What is opened is closed with the test. */
export interface Place {
  /** None without a server. */
  readonly port?: number
  open(opening?: Opening): Promise<Participant>
}

export interface Engine {
  readonly name: string
  /** Why it cannot be tested here; null when it can. */
  readonly missing: string | null
  readonly hasServer: boolean
  place(): Promise<Place>
}

const schema = 'create table if not exists item (id varchar(60) primary key)'
const schemaOf = ({ change }: Opening): string => (change === undefined ? schema : `${schema}; ${change}`)

let names = 0
/** Also among all tests that share a server. */
export const newGid = (): string => `e_${process.pid}_${Date.now().toString(36)}_${names++}`

interface Settings {
  readonly schema: string
  readonly connectTimeoutMs: number
  readonly statementTimeoutMs: number
}

type Connect = (url: string, settings: Settings, options: ConnectOptions) => Promise<Participant>

function onServer(name: string, kind: 'postgres' | 'mariadb', connect: Connect): Engine {
  const place = async (): Promise<Place> => {
    const direct = new URL(await newDatabase(kind))
    const open = async (opening: Opening = {}): Promise<Participant> => {
      const { port = direct.port, limitMs = 20_000 } = opening
      const { href } = Object.assign(new URL(direct), { port })
      return closedWithTest(
        await connect(href, { schema: schemaOf(opening), connectTimeoutMs: limitMs, statementTimeoutMs: limitMs }, opening),
      )
    }
    await (await open()).migrate()
    return { port: Number(direct.port), open }
  }
  return { name, missing: serverMissing(kind), hasServer: true, place }
}

async function inFile(): Promise<Place> {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-engines-'))
  onTestFinished(() => rmSync(folder, { recursive: true, force: true }))
  const file = join(folder, 'shop.sqlite')
  return { open: async (opening = {}) => closedWithTest(await sqlite('shop', { file, schema: schemaOf(opening) }).connect(opening)) }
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

export const ownPools: readonly Engine[] = [
  onServer('PostgreSQL', 'postgres', (url, settings, options) => postgres('shop', { url, ...settings }).connect(options)),
  onServer('MariaDB', 'mariadb', (url, settings, options) => mysql('shop', { url, ...settings }).connect(options)),
]

export const engines: readonly Engine[] = [
  ...ownPools,
  onServer('PostgreSQL on a pool of the user', 'postgres', async (connectionString, settings, options) => {
    const pool = new pg.Pool({ connectionString, max: options.branchesMax ?? 10 }).on('error', () => {})
    return withPool(await postgres('shop', { pool, ...settings }).connect(options), pool)
  }),
  onServer('MariaDB on a pool of the user', 'mariadb', async (uri, settings, options) => {
    const pool = mysql2.createPool({ uri })
    return withPool(await mysql('shop', { pool, ...settings }).connect(options), pool)
  }),
  { name: 'SQLite', missing: null, hasServer: false, place: inFile },
]

/** The name of a test or a group on an engine, with the reason when it is skipped. */
export const titleOf = ({ name, missing }: Engine, what: string): string =>
  `${name}: ${what}${missing === null ? '' : ` (skipped: ${missing})`}`
