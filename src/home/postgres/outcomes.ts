/**
 * Finds and writes the outcomes of a home in PostgreSQL.
 *
 * Fingerprints in memory (`../fingerprints.ts`) say in which segment an id may be; for a new id
 * the server is not asked. A new owner reads them beside its work (load-fingerprints.ts), and
 * asks every segment that was there before it and is not read yet.
 *
 * What must hold: memory knows every id that this owner may have committed. So an id is added
 * before its commit is sent. What another owner has written, the fence keeps from mattering.
 */
import type { Part } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import { firstLocatedTable } from '../../databases/postgres/system-tables/home-tables.ts'
import { groupBy } from '../../std/collections/group-by.ts'
import type { StoredOutcome } from '../contract.ts'
import { fingerprinter, Fingerprints } from '../fingerprints.ts'
import * as sql from './outcome-statements.ts'
import { inUse, lastSegment, needsPages, type Turns, withMore } from './table-rotation.ts'

/** In one message: from a disk that is cold, each is a read of its own. */
const probesMax = 2_048

/** A new owner sorts in what it has read so many times: from then on those segments are not asked. Each time rebuilds all that it has. */
const waves = 2

/** One message to the server; the rows of each statement. */
export type Ask = (parts: readonly Part[]) => Promise<readonly (readonly Row[])[]>

/** Where an outcome is. A table of version 1 has no locators. */
export interface Hit {
  readonly outcome: StoredOutcome
  readonly table: number
  readonly locator: number
}

/** Gives each fingerprint of a segment to `take`, while `isWanted`. */
export type ReadLocators = (segment: Segment, isWanted: () => boolean, take: sql.Take) => Promise<void>

export interface Segment {
  readonly table: number
  readonly segment: number
}

export class PostgresOutcomes {
  readonly #fingerprintOf: (id: string) => number
  readonly #index = new Fingerprints()
  readonly #idsFound: number
  /** The oldest first. In the index the first of them is the place `#dropped`. */
  readonly #segments: Segment[]
  #dropped = 0
  /** These places may have ids that the index lacks. */
  #unreadFrom = 0
  readonly #unreadUntil: number
  /** Tables of version 1 that have outcomes: they are always asked. */
  #byId: number[]
  /** Counts the tables that were dropped. */
  #drops = 0

  /** `turns`: as this owner has found them. */
  constructor(identity: string, turns: Turns) {
    this.#fingerprintOf = fingerprinter(identity)
    const found = inUse(turns)
    this.#idsFound = found.reduce((sum, { count, segments }) => sum + (segments > 0 ? count : 0), 0)
    this.#segments = found.flatMap(({ table, segments }) => Array.from({ length: segments }, (_, segment) => ({ table, segment })))
    this.#unreadUntil = this.#segments.length
    this.#byId = found.flatMap(({ table }) => (table < firstLocatedTable ? [table] : []))
  }

  /** Reads the fingerprints of what was found. `between` lets other work pass. */
  async load(read: ReadLocators, between: () => Promise<void>): Promise<void> {
    const perWave = Math.ceil(this.#unreadUntil / waves)
    while (this.#unreadFrom < this.#unreadUntil) {
      const until = Math.min(this.#unreadFrom + perWave, this.#unreadUntil)
      // Segments differ in size.
      const load = this.#index.load(((this.#idsFound * perWave) / this.#unreadUntil) * 2, perWave)
      for (let place = this.#unreadFrom; place < until; place++) {
        const isWanted = (): boolean => place >= this.#dropped
        if (isWanted()) await read(this.#segments[place - this.#dropped] as Segment, isWanted, (high, low) => load.add(high, low, place))
      }
      while (load.finish()) await between()
      this.#unreadFrom = until
    }
  }

  /** The oldest segment that needs pages by these turns; null until all ids are read. */
  withoutPages(turns: Turns): Segment | null {
    if (this.#unreadFrom < this.#unreadUntil) return null
    return this.#segments.find(({ table, segment }) => needsPages(turns, table, segment)) ?? null
  }

  /** False when its table was dropped. */
  has(segment: Segment): boolean {
    return this.#segments.includes(segment)
  }

  /** As `Fingerprints.list`, for a segment that it has. */
  list(segment: Segment, from: number, list: number[]): number {
    return this.#index.list(this.#dropped + this.#segments.indexOf(segment), from, list)
  }

  /** Each outcome of these ids, the oldest first. Where nothing may be, `ask` is not called. */
  async hits(ids: readonly string[], ask: Ask): Promise<Hit[]> {
    const drops = this.#drops
    const hits: Hit[] = []
    for (const message of this.#messages(ids)) {
      const answers = await ask(message.map(({ part }) => part))
      for (const [at, { table }] of message.entries())
        for (const row of answers[at] ?? []) hits.push({ outcome: sql.outcomeIn(row), table, locator: Number(row['locator']) })
    }
    // The outcome of a dead letter may have gone from that table to one that was not asked.
    if (drops !== this.#drops) return this.hits(ids, ask)
    const age = (table: number): number => this.#segments.findIndex((each) => each.table === table)
    return hits.length < 2 ? hits : [...byTable(hits)].sort(([a], [b]) => age(a) - age(b)).flatMap(([, each]) => each)
  }

  async find(ids: readonly string[], ask: Ask): Promise<Map<string, StoredOutcome>> {
    return outcomesOf(await this.hits(ids, ask))
  }

  /** The statement that adds outcomes, and the turns after it. */
  insert(before: Turns, outcomes: readonly StoredOutcome[], openMs: number): { readonly parts: Part[]; readonly turns: Turns } {
    if (outcomes.length === 0) return { parts: [], turns: before }
    const turns = withMore(before, outcomes.length, openMs)
    const [table, segment] = [turns.current, lastSegment(turns)]
    const last = this.#segments.at(-1)
    if (last?.table !== table || last.segment !== segment) this.#segments.push({ table, segment })
    const place = this.#dropped + this.#segments.length - 1
    const locators = outcomes.map(({ id }) => {
      const fingerprint = this.#fingerprintOf(id)
      // It is there when a commit has failed, and is tried again.
      if (!this.#index.find(fingerprint).includes(place)) this.#index.add(fingerprint, place)
      return sql.locatorOf(segment, fingerprint)
    })
    return { parts: [sql.insertOutcomes(table, outcomes, locators)], turns }
  }

  /** The statements that delete outcomes. */
  forget(hits: readonly Hit[]): Part[] {
    return [...byTable(hits)].map(([table, each]) => {
      const probes = each.map(({ outcome: { id }, locator }) => ({ id, locator }))
      return table < firstLocatedTable
        ? sql.forgetById(
            table,
            probes.map(({ id }) => id),
          )
        : sql.forgetAt(table, probes)
    })
  }

  /** The oldest table is spent: it is not asked any more. */
  drop(table: number): void {
    this.#drops += 1
    this.#byId = this.#byId.filter((each) => each !== table)
    for (; this.#segments[0]?.table === table; this.#dropped++) this.#segments.shift()
    this.#index.forgetBelow(this.#dropped)
  }

  /** Gives back some memory of ids that were dropped. */
  tidy(): void {
    this.#index.tidy()
  }

  /** Made one by one: once the fingerprints are read, the later ids need fewer probes. */
  *#messages(ids: readonly string[]): Generator<{ readonly table: number; readonly part: Part }[]> {
    let message = ids.length === 0 ? [] : this.#byId.map((table) => ({ table, part: sql.outcomesById(table, ids) }))
    for (let next = 0; next < ids.length; message = []) {
      const probes: (sql.Probe & { readonly table: number })[] = []
      while (next < ids.length && probes.length < probesMax) this.#probe(ids[next++] as string, probes)
      for (const [table, each] of byTable(probes)) message.push({ table, part: sql.outcomesAt(table, each) })
      if (message.length > 0) yield message
    }
  }

  #probe(id: string, probes: (sql.Probe & { readonly table: number })[]): void {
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
