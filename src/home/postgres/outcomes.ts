/**
 * Finds and writes the outcomes of a home in PostgreSQL.
 *
 * Fingerprints in memory (`../fingerprint-index.ts`) say in which segment an id may be; for a new id
 * the server is not asked. A new owner reads them beside its work (load-fingerprints.ts), and
 * asks every segment that was there before it and is not read yet.
 *
 * What must hold: memory knows every id that this owner may have committed. So an id is added
 * before its commit is sent. What another owner has written, the fence keeps from mattering.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { firstLocatedTable } from '../../databases/postgres/system-tables/home-tables.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import type { StoredOutcome } from '../contract.ts'
import { createFingerprinter, FingerprintIndex } from '../fingerprint-index.ts'
import * as sql from './outcome-statements.ts'
import { tablesInUse, lastSegment, needsPages, type TableRotation, withOutcomes } from './table-rotation.ts'

/** In one message: from a disk that is cold, each is a read of its own. */
const probesMax = 2_048

/** A new owner sorts in what it has read so many times: from then on those segments are not asked. Each time rebuilds all that it has. */
const loadPasses = 2

/** One message to the server; the rows of each statement. */
export type RunQuery = (parts: readonly PipelineStatement[]) => Promise<readonly (readonly Row[])[]>

/** Where an outcome is. A table of version 1 has no locators. */
export interface Hit {
  readonly outcome: StoredOutcome
  readonly table: number
  readonly locator: number
}

/** Gives each fingerprint of a segment to `onFingerprint`, while `isWanted`. */
export type ReadLocators = (segment: Segment, isWanted: () => boolean, onFingerprint: sql.OnFingerprint) => Promise<void>

export interface Segment {
  readonly table: number
  readonly segment: number
}

export class PostgresOutcomes {
  readonly #fingerprintOf: (id: string) => number
  readonly #index = new FingerprintIndex()
  readonly #idsFound: number
  /** The oldest first. In the index the first of them is the place `#dropped`. */
  readonly #segments: Segment[]
  #dropped = 0
  /** These places may have ids that the index lacks. */
  #unreadFrom = 0
  readonly #unreadUntil: number
  /** Tables of version 1 that have outcomes: they are always asked. */
  #version1Tables: number[]
  /** Counts the tables that were dropped. */
  #drops = 0

  /** `rotation`: as this owner has found them. */
  constructor(identity: string, rotation: TableRotation) {
    this.#fingerprintOf = createFingerprinter(identity)
    const found = tablesInUse(rotation)
    this.#idsFound = found.reduce((sum, { count, segments }) => sum + (segments > 0 ? count : 0), 0)
    this.#segments = found.flatMap(({ table, segments }) => Array.from({ length: segments }, (_, segment) => ({ table, segment })))
    this.#unreadUntil = this.#segments.length
    this.#version1Tables = found.flatMap(({ table }) => (table < firstLocatedTable ? [table] : []))
  }

  /** Reads the fingerprints of what was found. `yieldToLoop` lets other work pass. */
  async load(read: ReadLocators, yieldToLoop: () => Promise<void>): Promise<void> {
    const perPass = Math.ceil(this.#unreadUntil / loadPasses)
    while (this.#unreadFrom < this.#unreadUntil) {
      const until = Math.min(this.#unreadFrom + perPass, this.#unreadUntil)
      // Segments differ in size.
      const load = this.#index.load(((this.#idsFound * perPass) / this.#unreadUntil) * 2, perPass)
      for (let place = this.#unreadFrom; place < until; place++) {
        const isWanted = (): boolean => place >= this.#dropped
        if (isWanted()) await read(this.#segments[place - this.#dropped] as Segment, isWanted, (high, low) => load.add(high, low, place))
      }
      while (load.finish()) await yieldToLoop()
      this.#unreadFrom = until
    }
  }

  /** The oldest segment that needs pages by these turns; null until all ids are read. */
  nextWithoutPages(rotation: TableRotation): Segment | null {
    if (this.#unreadFrom < this.#unreadUntil) return null
    return this.#segments.find(({ table, segment }) => needsPages(rotation, table, segment)) ?? null
  }

  /** False when its table was dropped. */
  has(segment: Segment): boolean {
    return this.#segments.includes(segment)
  }

  /** As `FingerprintIndex.list`, for a segment that it has. */
  list(segment: Segment, from: number, list: number[]): number {
    return this.#index.list(this.#dropped + this.#segments.indexOf(segment), from, list)
  }

  /** Each outcome of these ids, the oldest first. Where nothing may be, `runQuery` is not called. */
  async findHits(ids: readonly string[], runQuery: RunQuery): Promise<Hit[]> {
    const drops = this.#drops
    const hits: Hit[] = []
    for (const message of this.#messages(ids)) {
      const results = await runQuery(message.map(({ part }) => part))
      for (const [at, { table }] of message.entries())
        for (const row of results[at] ?? []) hits.push({ outcome: sql.outcomeIn(row), table, locator: Number(row['locator']) })
    }
    // The outcome of a dead letter may have gone from that table to one that was not asked.
    if (drops !== this.#drops) return this.findHits(ids, runQuery)
    const age = (table: number): number => this.#segments.findIndex((each) => each.table === table)
    return hits.length < 2 ? hits : [...byTable(hits)].sort(([a], [b]) => age(a) - age(b)).flatMap(([, each]) => each)
  }

  async find(ids: readonly string[], runQuery: RunQuery): Promise<Map<string, StoredOutcome>> {
    return outcomesOf(await this.findHits(ids, runQuery))
  }

  /** The statement that adds outcomes, and the turns after it. */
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
      // It is there when a commit has failed, and is tried again.
      if (!this.#index.find(fingerprint).includes(place)) this.#index.add(fingerprint, place)
      return sql.locatorOf(segment, fingerprint)
    })
    return { parts: [sql.insertOutcomes(table, outcomes, locators)], rotation }
  }

  /** The statements that delete outcomes. */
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

  /** The oldest table is spent: it is not asked any more. */
  drop(table: number): void {
    this.#drops += 1
    this.#version1Tables = this.#version1Tables.filter((each) => each !== table)
    for (; this.#segments[0]?.table === table; this.#dropped++) this.#segments.shift()
    this.#index.dropBelow(this.#dropped)
  }

  /** Gives back some memory of ids that were dropped. */
  compact(): void {
    this.#index.compact()
  }

  /** Made one by one: once the fingerprints are read, the later ids need fewer probes. */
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

/** The newest for each id. */
export const outcomesOf = (hits: readonly Hit[]): Map<string, StoredOutcome> => new Map(hits.map(({ outcome }) => [outcome.id, outcome]))

const byTable = <T extends { readonly table: number }>(items: readonly T[]): Map<number, T[]> => groupBy(items, ({ table }) => table)
