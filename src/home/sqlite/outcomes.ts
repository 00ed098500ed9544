/**
 * Outcomes, and the ids that were ever decided.
 *
 * Outcomes are only appended, up to 32 of one batch in a row. An index in memory
 * says which row an id is in. At the start the index is made from pages, each of
 * which has the hashes of a few thousand ids, and from the rows after the last
 * page. Every row and page has a checksum, and a row that the index knows must
 * be there: an id cannot be lost in silence, and applied twice.
 *
 * Outcomes expire by the time that home was open, a page at a time, oldest first.
 */
import { crc32 } from 'node:zlib'
import { hash53 } from '../../std/hash.ts'
import type { StoredOutcome } from '../contract.ts'
import { damaged, sealed, unsealed } from './checked.ts'
import type { AppFile } from './file.ts'
import { IdIndex } from './id-index.ts'

const outcomesPerRow = 32
/** Ids after which a page is written. */
const idsPerPage = 4_096
const bytesPerId = 8
/** An index that grows is built anew, which holds the event loop: past this many ids another one is begun. */
const idsPerIndex = 2 ** 20
/** Failed outcomes, and characters of rows, that are looked at in one go: it holds the event loop. */
const failedMax = 256
const failedCharactersMax = 512 * 1024
/** A page is written sooner when its outcomes would outlive their retention by this part of it. */
const lateMax = 1 / 4

type Whole = [id: string, status: StoredOutcome['status'], digest: string, body: string, position: number, at: number]
/** An id alone is that of an outcome that was forgotten. */
type Values = [id: string] | Whole

const isWhole = (values: Values): values is Whole => values.length > 1
const outcomeOf = ([id, status, digest, body, position, at]: Whole): StoredOutcome => ({ id, status, digest, body, position, at })

export class Outcomes {
  readonly #file: AppFile
  readonly #seed: number
  /** Each with the last row that it knows. */
  #indexes = [{ ids: new IdIndex(), last: 0 }]
  /** The rows that there are, from the first to before the next one. */
  #first = 1
  #next = 1
  /** Hash and row of each id since the last page. */
  #tail: number[] = []
  /** When the first id of the tail was decided, in time that home was open. */
  #tailOpenMs: number
  #size = 0
  /** Of the oldest page: up to which row its failed outcomes were looked at, and how many of them were kept. */
  #passed = 0
  #kept = 0

  /** Makes the index. Throws 'data-corrupt'. */
  constructor(file: AppFile, identity: string, openMs: number) {
    this.#file = file
    this.#seed = crc32(identity)
    this.#tailOpenMs = openMs
    for (const page of file.run('select * from headrace_id_page order by last').iterate() as Iterable<PageRow>) {
      if (crcOf(page) !== page.crc) throw damaged(file, `the page of ids up to row ${page.last} has a wrong checksum`)
      const pairs = new Uint32Array(page.ids.slice().buffer)
      if (this.#size === 0) this.#first = page.last - (pairs[1] as number)
      for (let at = 0; at < pairs.length; at += 2) this.#add(pairs[at] as number, page.last - (pairs[at + 1] as number))
      this.#next = page.last + 1
    }
    const rest = file.run('select n, outcomes, crc from headrace_outcome where n >= ? order by n').all(this.#next) as OutcomeRow[]
    if (this.#size === 0 && rest[0] !== undefined) {
      this.#first = rest[0].n
      this.#next = this.#first
    }
    for (const row of rest) {
      if (row.n !== this.#next) throw damaged(file, `row ${this.#next} of its outcomes is missing`)
      for (const [id] of this.#valuesOf(row)) this.#note(this.#hash(id), row.n)
      this.#next += 1
    }
  }

  /** How many ids are remembered: one that was decided again after a redrive counts twice, until the first expires. */
  get size(): number {
    return this.#size
  }

  insert(outcomes: readonly StoredOutcome[], openMs: number): void {
    if (outcomes.length === 0) return
    const rows: [number, string, number][] = []
    const noted: number[] = []
    for (let start = 0; start < outcomes.length; start += outcomesPerRow) {
      const n = this.#next + rows.length
      const values: Values[] = []
      for (const { id, status, digest, body, position, at } of outcomes.slice(start, start + outcomesPerRow)) {
        values.push([id, status, digest, body, position, at])
        noted.push(this.#hash(id), n)
      }
      rows.push([n, ...sealed(values, n)])
    }
    this.#file.insertRows('insert into headrace_outcome', rows)
    const writesPage = this.#tail.length + noted.length >= idsPerPage * 2
    if (writesPage) this.#writePage([...this.#tail, ...noted], openMs)
    this.#file.afterCommit(() => {
      if (this.#tail.length === 0) this.#tailOpenMs = openMs
      for (let at = 0; at < noted.length; at += 2) this.#note(noted[at] as number, noted[at + 1] as number)
      this.#next += rows.length
      if (writesPage) this.#tail = []
    })
  }

  /** Those of the ids that have an outcome. Throws 'data-corrupt'. */
  find(ids: readonly string[]): Map<string, StoredOutcome> {
    const found = new Map<string, StoredOutcome>()
    const wanted = new Map<number, Set<string>>()
    for (const id of ids) {
      const hash = this.#hash(id)
      for (const { ids: index } of this.#indexes) {
        for (const n of index.find(hash)) {
          const inRow = wanted.get(n)
          if (inRow === undefined) wanted.set(n, new Set([id]))
          else inRow.add(id)
        }
      }
    }
    for (const [n, inRow] of wanted) {
      if (n < this.#first) continue
      for (const values of this.#read(n)) {
        if (isWhole(values) && inRow.has(values[0])) found.set(values[0], outcomeOf(values))
      }
    }
    return found
  }

  /** Forgets the outcomes of commands that are tried again. */
  forget(ids: readonly string[]): void {
    const forgotten = new Set(ids)
    const hashes = ids.map((id) => this.#hash(id))
    for (const n of new Set(this.#indexes.flatMap((index) => hashes.flatMap((hash) => index.ids.find(hash))))) {
      if (n < this.#first) continue
      // An id stays, so that the row has as many as the index knows.
      const after = this.#read(n).map((values): Values => (forgotten.has(values[0]) ? [values[0]] : values))
      this.#file.run('update headrace_outcome set outcomes = ?, crc = ? where n = ?').run(...sealed(after, n), n)
    }
  }

  /** Whether the ids since the last page would outlive their retention for long if they waited for a full one. */
  isLate(openMs: number, retentionMs: number): boolean {
    return this.#tail.length > 0 && openMs - this.#tailOpenMs >= retentionMs * lateMax
  }

  /** Writes a page of the ids that there are since the last one. */
  endPage(openMs: number): void {
    if (this.#tail.length === 0) return
    this.#writePage(this.#tail, openMs)
    this.#file.afterCommit(() => {
      this.#tail = []
    })
  }

  /** Whether `prune` would drop anything. */
  isDue(openMs: number, retentionMs: number): boolean {
    return this.#oldestPage(openMs - retentionMs) !== undefined
  }

  /**
   * The next failed outcomes of the oldest page that is past its retention, up to a
   * row of it; null when all were looked at. Those that are to stay are inserted
   * anew before `dropPage`, and then the rows are `passed`.
   */
  nextFailed(openMs: number, retentionMs: number): { readonly failed: readonly StoredOutcome[]; readonly last: number } | null {
    const page = this.#oldestPage(openMs - retentionMs)
    const from = Math.max(this.#passed + 1, this.#first)
    if (page === undefined || from > page.last) return null
    const rows = this.#file.run('select n, outcomes, crc from headrace_outcome where n between ? and ? order by n').iterate(from, page.last)
    const failed: StoredOutcome[] = []
    let [last, characters] = [from, 0]
    for (const row of rows as Iterable<OutcomeRow>) {
      last = row.n
      characters += row.outcomes.length
      if (row.outcomes.includes('"failed"'))
        failed.push(
          ...this.#valuesOf(row)
            .filter(isWhole)
            .map(outcomeOf)
            .filter(({ status }) => status === 'failed'),
        )
      if (failed.length >= failedMax || characters >= failedCharactersMax) break
    }
    return { failed, last }
  }

  passed(row: number, kept: number): void {
    this.#passed = row
    this.#kept += kept
  }

  /** Drops the oldest page of outcomes if it is past its retention, and returns how many these were, but for those that were kept. */
  dropPage(openMs: number, retentionMs: number): number {
    const page = this.#oldestPage(openMs - retentionMs)
    if (page === undefined) return 0
    const ids = page.bytes / bytesPerId
    const kept = this.#kept
    this.#file.run('delete from headrace_outcome where n <= ?').run(page.last)
    this.#file.run('delete from headrace_id_page where last = ?').run(page.last)
    this.#file.afterCommit(() => {
      this.#first = page.last + 1
      this.#size -= ids
      this.#kept = 0
      this.#indexes = this.#indexes.filter(({ last }, at) => last >= this.#first || at === this.#indexes.length - 1)
    })
    return ids - kept
  }

  #oldestPage(openMsMax: number): { readonly last: number; readonly bytes: number } | undefined {
    return this.#file
      .run('select last, length(ids) as bytes from (select * from headrace_id_page order by last limit 1) where open_ms <= ?')
      .get(openMsMax) as { last: number; bytes: number } | undefined
  }

  #writePage(noted: readonly number[], openMs: number): void {
    const last = noted.at(-1) as number
    const pairs = Uint32Array.from(noted, (value, at) => (at % 2 === 0 ? value : last - value))
    const page = { last, open_ms: Math.floor(openMs), ids: new Uint8Array(pairs.buffer) }
    this.#file
      .run('insert into headrace_id_page (last, open_ms, ids, crc) values (?, ?, ?, ?)')
      .run(page.last, page.open_ms, page.ids, crcOf(page))
  }

  #note(hash: number, row: number): void {
    this.#add(hash, row)
    this.#tail.push(hash, row)
  }

  #add(hash: number, row: number): void {
    let index = this.#indexes.at(-1) as { ids: IdIndex; last: number }
    if (index.ids.size >= idsPerIndex) {
      index = { ids: new IdIndex(), last: 0 }
      this.#indexes.push(index)
    }
    index.ids.add(hash, row)
    index.last = row
    this.#size += 1
  }

  #hash(id: string): number {
    return hash53(id, this.#seed) >>> 0
  }

  #read(n: number): Values[] {
    const row = this.#file.run('select n, outcomes, crc from headrace_outcome where n = ?').get(n) as OutcomeRow | undefined
    if (row === undefined) throw damaged(this.#file, `row ${n} of its outcomes is missing`)
    return this.#valuesOf(row)
  }

  #valuesOf({ n, outcomes, crc }: OutcomeRow): Values[] {
    return unsealed(this.#file, `row ${n} of its outcomes`, outcomes, crc, n)
  }
}

/** The ids of the rows after those of the page before it: hash, and how many rows before the last. */
interface PageRow {
  readonly last: number
  readonly open_ms: number
  readonly ids: Uint8Array
  readonly crc: number
}

function crcOf({ last, open_ms, ids }: Omit<PageRow, 'crc'>): number {
  return crc32(ids, crc32(`${last} ${open_ms}`))
}

interface OutcomeRow {
  readonly n: number
  readonly outcomes: string
  readonly crc: number
}
