/**
 * Helpers for the test suites of home: the interface of a store on which homes are opened, and builders for commands,
 * outcomes, follow-ups and batch records.
 */
import type { Row } from '../../../src/databases/contract.ts'
import type { BatchRecord, Committed, DeadLetter, Entry, Home, StoredOutcome } from '../../../src/home/contract.ts'
import { applyLane, type DuePage, type FollowUpChanges, type StoredFollowUp } from '../../../src/home/follow-up-contract.ts'

export interface OpenHomeOptions {
  /** How long home keeps outcomes, in milliseconds. The default is one day. */
  readonly outcomeRetentionMs?: number
}

/** The persistent data of one test. Data that one home writes to the store is still there when the next home is opened. */
export interface HomeStore {
  /**
   * Opens home with the database 'left', and also 'right' if the harness has two databases. Each database has these
   * tables:
   * - `item (id text primary key not null, n bigint not null, note text)`
   * - `pair (a text, b bigint, n bigint not null, primary key (a, b))`
   */
  open(options?: OpenHomeOptions): Promise<Home>
  /** Returns the committed rows of `item` in the given database, ordered by id, as a reader sees them. */
  items(database: string): Promise<Row[]>
  /** Deletes the store's data. It is called after every home on the store has been closed. */
  remove(): Promise<void>
}

export interface HomeHarness {
  /** The names of the store's databases: either 'left' alone, or 'left' and 'right'. */
  readonly databases: readonly string[]
  create(): Promise<HomeStore>
}

export function entryOf(position: number, overrides: Partial<Entry> = {}): Entry {
  return {
    position,
    key: 'k',
    id: `id-${position}`,
    command: 'thing.do',
    tenant: 'default',
    caller: '',
    input: `{"n":${position}}`,
    digest: `digest-${position}`,
    acceptedAt: 1_700_000_000_000 + position,
    attempts: 0,
    kills: 0,
    suspect: false,
    ...overrides,
  }
}

export function outcomeOf({ id, digest, position }: Entry, status: StoredOutcome['status'] = 'committed', at = Date.now()): StoredOutcome {
  return { id, status, digest, body: JSON.stringify({ id, status }), position, at }
}

export function deadLetterOf({ suspect: _suspect, ...entry }: Entry, blocks: boolean): DeadLetter {
  return { ...entry, attempts: entry.attempts + 1, code: 'handler-failed', message: 'no', diedAt: 1_700_000_000_500, blocks }
}

export function followUpOf(number: number, overrides: Partial<StoredFollowUp> = {}): StoredFollowUp {
  return {
    number,
    lane: applyLane,
    due: 0,
    command: 'thing.do',
    tenant: 'default',
    id: `follow-up-${number}`,
    caller: '',
    input: `{"n":${number}}`,
    cause: { command: 'thing.start', id: 'cause', position: 1 },
    dueAt: 1_700_000_000_000,
    links: 1,
    ...overrides,
  }
}

export function changesOf(overrides: Partial<FollowUpChanges>): FollowUpChanges {
  return { deleteNumbers: [], deleteNames: [], insert: [], ...overrides }
}

export const numbersOf = (rows: readonly StoredFollowUp[]): number[] => rows.map(({ number }) => number)

/** Selects the first follow-ups that need no call of `perform`, whenever they are due. */
export const firstPage: DuePage = { lane: applyLane, after: { due: 0, number: 0 }, until: 2 ** 50, limit: 100, bytesMax: 1_000_000_000 }

export function recordOf(overrides: Partial<BatchRecord>): BatchRecord {
  return { position: 0, outcomes: [], done: [], parked: [], blocked: [], dead: [], events: [], stale: [], ...overrides }
}

/** Commits a batch that changes none of the app's databases, and stores only the given fields of the batch record. */
export async function commitOf(home: Home, overrides: Partial<BatchRecord>): Promise<Committed> {
  return (await home.begin([], [])).commit(recordOf(overrides))
}

/** A fingerprint collision: in a home with this identity, the ids of the commands at these two positions have the same fingerprint. */
export const collidingIds = { identity: '00000000-0000-4000-8000-000000000000', positions: [1_100_630, 1_129_294] } as const

/** Commits `count` outcomes with consecutive positions from `first`, in batches of 500. Returns their ids. */
export async function fill(home: Home, first: number, count: number, status?: StoredOutcome['status']): Promise<string[]> {
  const outcomes = Array.from({ length: count }, (_, at) => outcomeOf(entryOf(first + at), status))
  for (let at = 0; at < count; at += 500) await commitOf(home, { position: first + count, outcomes: outcomes.slice(at, at + 500) })
  return outcomes.map(({ id }) => id)
}

export const positionsOf = (entries: readonly { readonly position: number }[]): number[] => entries.map(({ position }) => position)

export const everything = { after: 0, limit: 1_000_000, bytesMax: 1_000_000_000 }

/** Returns the options for `home.parked` that select all parked commands of the given keys. */
export const allOf = (...keys: string[]) => ({ keys, keyLimit: 1_000_000, limit: 1_000_000, bytesMax: 1_000_000_000 })

/** Registers a test that runs on a new store. Any home that the test leaves open is closed afterwards. */
export type OnStore = (name: string, run: (open: HomeStore['open'], store: HomeStore) => Promise<void>) => void
