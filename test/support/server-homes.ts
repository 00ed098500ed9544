/**
 * Homes with databases on servers for unit tests: databases in memory that fail
 * on demand, beside a real home in a SQLite file.
 *
 * A crash is a copy of the data directory at that moment, with the clients of
 * the databases dead: what a process that is killed leaves.
 */
import { cpSync, mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from '@photostructure/sqlite'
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
import { entryOf, outcomeOf, recordOf } from '../../src/home/test-support/harness.ts'
import { isOnServer } from '../../src/home/file-locations.ts'
import { openSqliteHome } from '../../src/home/sqlite/start.ts'
import { withServers } from '../../src/home/servers/two-phase-batch.ts'

const homes: Home[] = []
const folders: string[] = []
/** Undoes what would make the end wait for its bounds. */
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

/** A server in memory, and clients of it; `fault` is what befalls their calls now. */
export class RemoteDatabase {
  fault: Fault = () => null
  /** Reads outside of transactions are answered. */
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

  /** Every client so far dies. */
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

/** The same home, but for the commit of its batches. */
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

/** A batch that puts the row `id` into every database, and the outcome of the command of this number. */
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

/** What is committed in the SQLite file. */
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

/** A copy of the data directory as it is now, and the end of every client. */
export function crash(dataDir: string, remotes: readonly RemoteDatabase[]): string {
  const copy = newFolder()
  cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith('.lock') && !path.endsWith('-shm') })
  for (const remote of remotes) remote.kill()
  return copy
}
