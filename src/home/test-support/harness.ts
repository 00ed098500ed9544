/** What the suites of home work with: stores to open homes on, and commands, outcomes and records made by hand. */
import type { Row } from '../../databases/contract.ts'
import type { BatchRecord, Committed, DeadLetter, Entry, Home, StoredOutcome } from '../contract.ts'

export interface OpenHomeOptions {
  /** Default: a day. */
  readonly outcomeRetentionMs?: number
}

/** One set of data: what a home was opened on stays there for the next one. */
export interface HomeStore {
  /**
   * Opens home, with the databases 'left' and 'right' if there are two, each with
   * `item (id text primary key not null, n bigint not null, note text)` and
   * `pair (a text, b bigint, n bigint not null, primary key (a, b))`.
   */
  open(options?: OpenHomeOptions): Promise<Home>
  /** The committed rows of `item`, by id, as a reader sees them. */
  items(database: string): Promise<Row[]>
  /** Removes the data; every home on it is closed. */
  remove(): Promise<void>
}

export interface HomeHarness {
  /** 'left', or 'left' and 'right'. */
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

export function recordOf(overrides: Partial<BatchRecord>): BatchRecord {
  return { position: 0, outcomes: [], done: [], parked: [], blocked: [], dead: [], events: [], stale: [], ...overrides }
}

/** A batch of outcomes alone. */
export async function commitOf(home: Home, overrides: Partial<BatchRecord>): Promise<Committed> {
  return (await home.begin([], [])).commit(recordOf(overrides))
}

/** In a home of this identity, the ids of these two positions have one fingerprint. */
export const collidingIds = { identity: '00000000-0000-4000-8000-000000000000', positions: [1_100_630, 1_129_294] } as const

/** Outcomes of these positions, in batches. */
export async function fill(home: Home, first: number, count: number, status?: StoredOutcome['status']): Promise<string[]> {
  const outcomes = Array.from({ length: count }, (_, at) => outcomeOf(entryOf(first + at), status))
  for (let at = 0; at < count; at += 500) await commitOf(home, { position: first + count, outcomes: outcomes.slice(at, at + 500) })
  return outcomes.map(({ id }) => id)
}

export const positionsOf = (entries: readonly { readonly position: number }[]): number[] => entries.map(({ position }) => position)

export const everything = { after: 0, limit: 1_000_000, bytesMax: 1_000_000_000 }

/** The parked commands of these keys. */
export const allOf = (...keys: string[]) => ({ keys, keyLimit: 1_000_000, limit: 1_000_000, bytesMax: 1_000_000_000 })

/** A case on a store of its own; homes that it leaves open are closed. */
export type OnStore = (name: string, run: (open: HomeStore['open'], store: HomeStore) => Promise<void>) => void
