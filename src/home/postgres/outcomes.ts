/**
 * Looks up and writes the outcomes of a home in PostgreSQL.
 *
 * Each outcome table is divided into *segments* of consecutive outcomes. An in-memory index of fingerprints shows which
 * segment may contain an id, so a new id needs no query. That index (`../fingerprint-index.ts`) calls a segment a
 * *place*. A new owner loads the fingerprints in the background (id-fingerprint-loader.ts). Until an existing segment
 * is loaded, every lookup also queries that segment.
 *
 * The index must contain every id that this owner may have committed. An id is therefore added before its commit is
 * sent. Ids that a later owner writes do not matter, because home then refuses this owner's commits.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { firstLocatedTable } from '../../databases/postgres/system-tables/home-tables.ts'
import type { StoredOutcome } from '../contract.ts'
import { createFingerprinter, FingerprintIndex } from '../fingerprint-index.ts'
import * as sql from './outcome-statements.ts'
import { tablesInUse, lastSegment, needsPages, type TableRotation, withOutcomes } from './table-rotation.ts'

/** The limit for one message to the server. With a cold cache, each lookup needs its own disk read. */
const probesMax = 2_048

/** Until a segment is loaded, every lookup must query it. But each pass of the load rebuilds the whole index. */
const loadPasses = 2

/** Sends the statements to the server in one message, and returns the rows of each statement. */
export type RunQuery = (parts: readonly PipelineStatement[]) => Promise<readonly (readonly Row[])[]>

/** An outcome with its table and locator. Tables of schema version 1 have no locators. */
export interface Hit {
  readonly outcome: StoredOutcome
  readonly table: number
  readonly locator: number
}

/** Passes each stored fingerprint of a segment to `onFingerprint`. Stops early if `isWanted` returns false. */
export type ReadLocators = (segment: Segment, isWanted: () => boolean, onFingerprint: sql.OnFingerprint) => Promise<void>

export interface Segment {
  readonly table: number
  readonly segment: number
}

export class PostgresOutcomes {
  readonly #fingerprintOf: (id: string) => number
  readonly #index = new FingerprintIndex()
  readonly #idsFound: number
  /** The segments that contain outcomes, oldest first. Their places are consecutive, and begin at `#dropped`. */
  readonly #segments: Segment[]
  #dropped = 0
  /** The places from `#unreadFrom` up to `#unreadUntil` have not been loaded yet, so the index may lack their ids. */
  #unreadFrom = 0
  readonly #unreadUntil: number
  /** The tables of schema version 1 that still contain outcomes. Every lookup queries these tables. */
  #version1Tables: number[]
  /** The number of expired outcome tables that have been dropped from the id lookups so far. */
  #drops = 0

  /** `rotation` is the state of the outcome tables at the time when this owner opened home. */
  constructor(identity: string, rotation: TableRotation) {
    this.#fingerprintOf = createFingerprinter(identity)
    const found = tablesInUse(rotation)
    this.#idsFound = found.reduce((sum, { count, segments }) => sum + (segments > 0 ? count : 0), 0)
    this.#segments = found.flatMap(({ table, segments }) => Array.from({ length: segments }, (_, segment) => ({ table, segment })))
    this.#unreadUntil = this.#segments.length
    this.#version1Tables = found.flatMap(({ table }) => (table < firstLocatedTable ? [table] : []))
  }

  /** Loads the fingerprints of the outcomes that existed when home was opened. Calls `yieldToLoop` between steps. */
  async load(read: ReadLocators, yieldToLoop: () => Promise<void>): Promise<void> {
    const perPass = Math.ceil(this.#unreadUntil / loadPasses)
    while (this.#unreadFrom < this.#unreadUntil) {
      const until = Math.min(this.#unreadFrom + perPass, this.#unreadUntil)
      // Segments differ in size, so reserve space for twice the average number of ids.
      const load = this.#index.load(((this.#idsFound * perPass) / this.#unreadUntil) * 2, perPass)
      for (let place = this.#unreadFrom; place < until; place++) {
        const isWanted = (): boolean => place >= this.#dropped
        if (isWanted()) await read(this.#segments[place - this.#dropped] as Segment, isWanted, (high, low) => load.add(high, low, place))
      }
      while (load.finish()) await yieldToLoop()
      this.#unreadFrom = until
    }
  }

  /** Returns the oldest segment whose fingerprints still need to be saved. Null if there is none, or the load is incomplete. */
  nextWithoutPages(rotation: TableRotation): Segment | null {
    if (this.#unreadFrom < this.#unreadUntil) return null
    return this.#segments.find(({ table, segment }) => needsPages(rotation, table, segment)) ?? null
  }

  /** Returns false if the segment's table has expired. */
  has(segment: Segment): boolean {
    return this.#segments.includes(segment)
  }

  /** See `FingerprintIndex.list`. The segment must still be in use. */
  list(segment: Segment, from: number, list: number[]): number {
    return this.#index.list(this.#dropped + this.#segments.indexOf(segment), from, list)
  }

  /** Returns every stored outcome of the ids, oldest first. Does not call `runQuery` if the index shows that all ids are new. */
  async findHits(ids: readonly string[], runQuery: RunQuery): Promise<Hit[]> {
    const drops = this.#drops
    const hits: Hit[] = []
    for (const message of this.#messages(ids)) {
      const results = await runQuery(message.map(({ part }) => part))
      for (const [at, { table }] of message.entries())
        for (const row of results[at] ?? []) hits.push({ outcome: sql.outcomeIn(row), table, locator: Number(row['locator']) })
    }
    // A table has expired meanwhile, so a dead letter's outcome may have moved to a table that was not queried.
    if (drops !== this.#drops) return this.findHits(ids, runQuery)
    const age = (table: number): number => this.#segments.findIndex((each) => each.table === table)
    return hits.length < 2 ? hits : [...byTable(hits)].sort(([a], [b]) => age(a) - age(b)).flatMap(([, each]) => each)
  }

  async find(ids: readonly string[], runQuery: RunQuery): Promise<Map<string, StoredOutcome>> {
    return outcomesOf(await this.findHits(ids, runQuery))
  }

  /** Returns the statement that inserts the outcomes, and the resulting rotation. */
  insert(
    before: TableRotation,
    outcomes: readonly StoredOutcome[],
    openMs: number,
  ): { readonly parts: PipelineStatement[]; readonly rotation: TableRotation } {
    if (outcomes.length === 0) return { parts: [], rotation: before }
    const rotation = withOutcomes(before, outcomes.length, openMs)
    const [table, segment] = [rotation.current, lastSegment(rotation)]
    const last = this.#segments.at(-1)
    if (last?.table !== table || last.segment !== segment) this.#segments.push({ table, segment })
    const place = this.#dropped + this.#segments.length - 1
    const locators = outcomes.map(({ id }) => {
      const fingerprint = this.#fingerprintOf(id)
      // The fingerprint is already in the index if a failed commit is being retried.
      if (!this.#index.find(fingerprint).includes(place)) this.#index.add(fingerprint, place)
      return sql.locatorOf(segment, fingerprint)
    })
    return { parts: [sql.insertOutcomes(table, outcomes, locators)], rotation }
  }

  deleteStatements(hits: readonly Hit[]): PipelineStatement[] {
    return [...byTable(hits)].map(([table, each]) => {
      const probes = each.map(({ outcome: { id }, locator }) => ({ id, locator }))
      return table < firstLocatedTable
        ? sql.deleteById(
            table,
            probes.map(({ id }) => id),
          )
        : sql.deleteAt(table, probes)
    })
  }

  /** Stops searching the oldest table, after it has expired. */
  drop(table: number): void {
    this.#drops += 1
    this.#version1Tables = this.#version1Tables.filter((each) => each !== table)
    for (; this.#segments[0]?.table === table; this.#dropped++) this.#segments.shift()
    this.#index.dropBelow(this.#dropped)
  }

  compact(): void {
    this.#index.compact()
  }

  /** Yields the lookups of each message lazily. The index may still be loading, which reduces the lookups for the later ids. */
  *#messages(ids: readonly string[]): Generator<{ readonly table: number; readonly part: PipelineStatement }[]> {
    let message = ids.length === 0 ? [] : this.#version1Tables.map((table) => ({ table, part: sql.outcomesById(table, ids) }))
    for (let next = 0; next < ids.length; message = []) {
      const probes: (sql.Probe & { readonly table: number })[] = []
      while (next < ids.length && probes.length < probesMax) this.#addProbes(ids[next++] as string, probes)
      for (const [table, each] of byTable(probes)) message.push({ table, part: sql.outcomesAt(table, each) })
      if (message.length > 0) yield message
    }
  }

  #addProbes(id: string, probes: (sql.Probe & { readonly table: number })[]): void {
    const fingerprint = this.#fingerprintOf(id)
    const [from, until] = [Math.max(this.#dropped, this.#unreadFrom), this.#unreadUntil]
    for (let place = from; place < until; place++) probes.push(this.#probeOf(id, fingerprint, place))
    for (const place of this.#index.find(fingerprint))
      if (place < from || place >= until) probes.push(this.#probeOf(id, fingerprint, place))
  }

  #probeOf(id: string, fingerprint: number, place: number): sql.Probe & { readonly table: number } {
    const { table, segment } = this.#segments[place - this.#dropped] as Segment
    return { table, id, locator: sql.locatorOf(segment, fingerprint) }
  }
}

/** Maps each id to its newest outcome. */
export const outcomesOf = (hits: readonly Hit[]): Map<string, StoredOutcome> => new Map(hits.map(({ outcome }) => [outcome.id, outcome]))

const byTable = <T extends { readonly table: number }>(items: readonly T[]): Map<number, T[]> => Map.groupBy(items, ({ table }) => table)
