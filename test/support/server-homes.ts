/**
 * Test homes for unit tests of apps that have databases on servers. In-memory databases that fail on demand replace the
 * servers, and home is a real SQLite file.
 *
 * To simulate a crash, a test copies the data directory and kills the clients of the databases. This is the state that
 * a killed process leaves behind.
 */
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { HeadraceError } from '../../src/std/errors/errors.ts'
import type {
  Batch,
  BatchDecisions,
  BatchRecord,
  Committed,
  DecidingBatch,
  DecidingHome,
  Home,
  HomeOptions,
} from '../../src/home/contract.ts'
import type { Participant } from '../../src/databases/participant-contract.ts'
import { type MemoryCall, type MemoryFault, type MemoryHandle, memory } from '../../src/entries/memory.ts'
import { sqlite } from '../../src/entries/sqlite.ts'
import { entryOf, outcomeOf, recordOf } from './home/harness.ts'
import { isOnServer } from '../../src/home/file-locations.ts'
import { openSqliteHome } from '../../src/home/sqlite/start.ts'
import { withServers } from '../../src/home/servers/with-servers.ts'

const homes: Home[] = []
const folders: string[] = []
/** Functions that end injected faults during cleanup, so that closing a home does not have to wait for timeouts. */
export const healers: (() => void)[] = []
export async function cleanUp(): Promise<void> {
  for (const each of healers.splice(0)) each()
  await Promise.allSettled(homes.splice(0).map((home) => home.close()))
  for (const folder of folders.splice(0)) rmSync(folder, { recursive: true, force: true })
}

export function newFolder(): string {
  const folder = mkdtempSync(join(tmpdir(), 'headrace-home-'))
  folders.push(folder)
  return folder
}

type Fault = (call: MemoryCall, gid: string) => MemoryFault | null

/** An in-memory database that acts as a server, together with its clients. Set `fault` to inject a fault into the clients' calls. */
export class RemoteDatabase {
  fault: Fault = () => null
  /** If false, reads outside transactions fail with a timeout error. */
  isResponsive = true
  readonly name: string
  readonly handle: MemoryHandle
  readonly #kills: (() => void)[] = []

  constructor(name: string, change: (participant: Participant) => Participant = (participant) => participant) {
    this.name = name
    const inner = memory(name, {
      tables: { item: { key: 'id' } },
      fault: (call, gid) => this.fault(call, gid),
      lockWaitMs: 10_000,
      sql: (_text, _values, database) => {
        if (!this.isResponsive) throw new HeadraceError('engine-timeout', 'The test lets nothing through.')
        return database.rows('item')
      },
    })
    this.handle = {
      ...inner,
      connect: async () => {
        const participant = await inner.connect()
        this.#kills.push(() => participant.kill())
        return change(participant) as never
      },
    }
  }

  get store() {
    return this.handle.store
  }

  /** Kills every client that has connected so far. */
  kill(): void {
    for (const kill of this.#kills.splice(0)) kill()
  }

  ids(): unknown[] {
    return this.store.rows('item').map(({ id }) => id)
  }
}

interface OpenOptions extends Partial<HomeOptions> {
  readonly dataDir: string
  readonly remotes: readonly RemoteDatabase[]
  readonly change?: (inner: DecidingHome) => DecidingHome
}

const fileSchema = 'create table if not exists item (id text primary key not null, n integer)'

export async function openTestHome({ remotes, change = (inner) => inner, ...overrides }: OpenOptions): Promise<Home> {
  const options: HomeOptions = {
    app: 'unit',
    databases: [sqlite('file', { schema: fileSchema }), ...remotes.map(({ handle }) => handle)],
    home: 'file',
    databaseWaitMs: 10_000,
    statementTimeoutMs: 10_000,
    outcomeRetentionMs: 86_400_000,
    queue: { name: null, leave: false },
    ...overrides,
  }
  const file = { name: 'file', path: join(options.dataDir, 'file.sqlite'), schema: fileSchema }
  const inner = change(await openSqliteHome({ ...options, home: file, others: [], servers: [] }))
  const home = await withServers(inner, options.databases.filter(isOnServer), options)
  homes.push(home)
  return home
}

/** Returns a function that modifies a home, so that the home's batches commit through the given `commit` function. */
export const withCommit =
  (commit: (batch: DecidingBatch, record: BatchRecord, decisions?: BatchDecisions) => Promise<Committed>) => (inner: DecidingHome) => {
    const begin = inner.begin.bind(inner)
    return Object.assign(inner, {
      begin: async (...args: Parameters<DecidingHome['begin']>): Promise<DecidingBatch> => {
        const batch = await begin(...args)
        const originalCommit = batch.commit.bind(batch)
        return Object.assign(batch, {
          commit: (record: BatchRecord, decisions?: BatchDecisions) =>
            commit({ commit: originalCommit, abort: () => batch.abort() } as DecidingBatch, record, decisions),
        })
      },
    })
  }

/** Begins a batch for the command with this number, and inserts a row with the command's id into every database. Does not commit. */
export async function beginInsert(home: Home, remotes: readonly RemoteDatabase[], number: number): Promise<Batch> {
  const { id } = entryOf(number)
  const names = ['file', ...remotes.map(({ name }) => name)]
  const batch = await home.begin(names, [id])
  try {
    for (const name of names) await batch.database(name).insertMany('item', [{ id, n: number }])
  } catch (error) {
    await batch.abort()
    throw error
  }
  return batch
}

export function recordFor(number: number): BatchRecord {
  return recordOf({ position: number, outcomes: [outcomeOf(entryOf(number))] })
}

export async function commit(home: Home, remotes: readonly RemoteDatabase[], number: number): Promise<Committed> {
  return (await beginInsert(home, remotes, number)).commit(recordFor(number))
}

/** Returns the ids of the committed rows in the SQLite file. */
export function idsInFile(dataDir: string): unknown[] {
  const database = new DatabaseSync(join(dataDir, 'file.sqlite'), { readOnly: true })
  try {
    return (database.prepare('select id from item').all() as { id: string }[]).map(({ id }) => id)
  } finally {
    database.close()
  }
}

export async function hasOutcome(home: Home, number: number): Promise<boolean> {
  const { id } = entryOf(number)
  return (await home.outcomes([id])).has(id)
}

/** Simulates a crash: copies the data directory in its current state, and kills every database client. Returns the path of the copy. */
export function crash(dataDir: string, remotes: readonly RemoteDatabase[]): string {
  const copy = newFolder()
  cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith('.lock') && !path.endsWith('-shm') })
  for (const remote of remotes) remote.kill()
  return copy
}
