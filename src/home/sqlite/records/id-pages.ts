/**
 * Finds the row of an outcome from the fingerprint (a short hash) of its command id. The fingerprints are stored in
 * pages on disk, and are indexed in memory.
 *
 * A *page* lists the fingerprints and row numbers of a few thousand ids, in row order. The ids that were added since
 * the last page form the *tail*. The index (`../../fingerprint-index.ts`) maps a fingerprint to a *place*, which is the
 * number of a page or of the tail. That page or the tail then has the row number. At startup, the index is built from
 * the pages, without reading the outcomes that they refer to.
 *
 * Times are on a clock that runs only while home is open.
 */
import { crc32 } from 'node:zlib'
import { FingerprintIndex, type BulkLoad } from '../../fingerprint-index.ts'
import { corruptFileError } from './checksum.ts'
import type { AppFile } from '../app-file.ts'

const idsPerPage = 4_096
const bytesPerId = 8
/** Outcomes expire with their page, so the tail is written early if it would delay them by this share of the retention time. */
const overdueShareMax = 1 / 4
const rowMask = 2 ** 24 - 1

/**
 * `ids` has two 32-bit words per id. The first word is the low 32 bits of the id's fingerprint. The second word has the
 * high 8 bits of the fingerprint, and 24 bits for the distance from the id's outcome row to the row number `last`. A
 * page of version 1 has no `bits`, and its fingerprints lack the high 8 bits.
 */
interface PageRow {
  readonly last: number
  readonly open_ms: number
  readonly ids: Uint8Array
  readonly bits?: number | null
  readonly crc: number
}

const crcOf = ({ last, open_ms, ids, bits }: Omit<PageRow, 'crc'>): number =>
  crc32(ids, crc32(`${last} ${open_ms}${bits == null ? '' : ` ${bits}`}`))
const wordsOf = ({ ids }: Pick<PageRow, 'ids'>): Uint32Array => new Uint32Array(ids.buffer, ids.byteOffset, ids.length / 4)
const fingerprintAt = (words: Uint32Array, at: number): number => (words[at] as number) + ((words[at + 1] as number) >>> 24) * 2 ** 32
const rowAt = (words: Uint32Array, at: number, last: number): number => last - ((words[at + 1] as number) & rowMask)

/** Returns the number of the outcome row that holds the page's first id. */
export const firstRowOf = (page: Pick<PageRow, 'last' | 'ids'>): number => rowAt(wordsOf(page), 0, page.last)

function addTo(load: BulkLoad, words: Uint32Array, place: number): void {
  for (let at = 0; at < words.length; at += 2) load.add((words[at + 1] as number) >>> 24, (words[at] as number) | 0, place)
}

export class IdPages {
  readonly #file: AppFile
  readonly #index: FingerprintIndex | null
  /**
   * The last outcome row of each page. The first page has the place `#dropped`, and the tail has the place after the
   * last page.
   */
  readonly #lastRows: number[] = []
  #dropped = 0
  /** The pages below this place have the shorter fingerprints of version 1. */
  #version1Until = 0
  /** A flat list of pairs: an id's fingerprint, and the row number of its outcome. */
  #tail: number[] = []
  /** The commit times of the oldest and the newest id in the tail. */
  #tailOpenMs = 0
  #lastOpenMs = 0
  #size = 0
  /** The first row of the oldest page. Null if there are no pages. */
  #first: number | null = null

  /** Reads and verifies all pages. If `isIndexed` is false, ids cannot be looked up. Throws 'data-corrupt'. */
  constructor(file: AppFile, isIndexed: boolean) {
    this.#file = file
    this.#index = isIndexed ? new FingerprintIndex() : null
    const { bytes, pages } = file.statement('select total(length(ids)) as bytes, count(*) as pages from headrace_id_page').get() as {
      bytes: number
      pages: number
    }
    const load = pages === 0 ? undefined : this.#index?.load(bytes / bytesPerId, pages)
    for (const page of file.statement('select * from headrace_id_page order by last').iterate() as Iterable<PageRow>) {
      const words = wordsOf(this.#verify(page))
      const place = this.#lastRows.push(page.last) - 1
      if (load !== undefined) addTo(load, words, place)
      if (page.bits == null) this.#version1Until = place + 1
      this.#first ??= firstRowOf(page)
      this.#size += words.length / 2
    }
    while (load?.finish() === true);
  }

  get size(): number {
    return this.#size
  }

  /** The last row that a page covers. Null if there are no pages. */
  get last(): number | null {
    return this.#lastRows.at(-1) ?? null
  }

  /** Adds committed ids to the index and the tail. `pairs` has the fingerprint and the row number of each id, in row order. */
  addToTail(pairs: readonly number[], openMs: number): void {
    if (this.#tail.length === 0) this.#tailOpenMs = openMs
    this.#lastOpenMs = openMs
    const place = this.#dropped + this.#lastRows.length
    for (let at = 0; at < pairs.length; at += 2) {
      this.#index?.add(pairs[at] as number, place)
      this.#tail.push(pairs[at] as number, pairs[at + 1] as number)
    }
    this.#size += pairs.length / 2
  }

  /** Adds the ids to the index when the open transaction commits. Also writes the tail as a page, if it fills one. */
  insert(pairs: readonly number[], openMs: number): void {
    this.#file.afterCommit(() => this.addToTail(pairs, openMs))
    if (this.#tail.length + pairs.length >= idsPerPage * 2) this.#writePage([...this.#tail, ...pairs], openMs)
  }

  /** Returns the numbers of the rows that have one of these fingerprints, in ascending order. Throws 'data-corrupt'. */
  rowsOf(fingerprints: readonly number[]): number[] {
    const index = this.#index as FingerprintIndex
    const byPlace = new Map<number, Set<number>>()
    const findPlaces = (fingerprint: number): void => {
      for (const place of index.find(fingerprint)) byPlace.set(place, (byPlace.get(place) ?? new Set<number>()).add(fingerprint))
    }
    for (const fingerprint of fingerprints) {
      findPlaces(fingerprint)
      if (this.#dropped < this.#version1Until) findPlaces(fingerprint >>> 0)
    }
    if (byPlace.size === 0) return []
    const rows = new Set<number>()
    for (const [place, wanted] of byPlace) {
      const last = this.#lastRows[place - this.#dropped]
      // Filter by the low 10 bits first. `Set` lookups are slow for numbers beyond 32 bits, and only a few ids match.
      const prefilter = new Uint8Array(1_024)
      for (const fingerprint of wanted) prefilter[fingerprint & 1_023] = 1
      if (last === undefined) {
        const tail = this.#tail
        for (let at = 0; at < tail.length; at += 2)
          if (prefilter[(tail[at] as number) & 1_023] === 1 && wanted.has(tail[at] as number)) rows.add(tail[at + 1] as number)
      } else {
        const words = wordsOf(this.#read(last))
        for (let at = 0; at < words.length; at += 2)
          if (prefilter[(words[at] as number) & 1_023] === 1 && wanted.has(fingerprintAt(words, at))) rows.add(rowAt(words, at, last))
      }
    }
    return [...rows].sort((a, b) => a - b)
  }

  /** Returns true if the tail cannot wait until it fills a page, because its outcomes would far outlast the retention period. */
  isTailOverdue(openMs: number, retentionMs: number): boolean {
    return this.#tail.length > 0 && openMs - this.#tailOpenMs >= retentionMs * overdueShareMax
  }

  /** Writes the tail as a page, even if the page is not full. */
  flushTail(): void {
    if (this.#tail.length > 0) this.#writePage(this.#tail, this.#lastOpenMs)
  }

  /** Returns the range of rows that the oldest page covers, or null unless it was written at or before `openMsMax`. */
  oldest(openMsMax: number): { readonly first: number; readonly last: number } | null {
    const [last] = this.#lastRows
    const isOld =
      last !== undefined && this.#file.statement('select 1 from headrace_id_page where last = ? and open_ms <= ?').get(last, openMsMax)
    return isOld ? { first: this.#first as number, last } : null
  }

  /**
   * Removes the ids of the rows up to and including `row` from the oldest page, and returns their number. They stay in
   * the index until the whole page is deleted.
   */
  dropUpTo(row: number): number {
    const page = this.#read(this.#lastRows[0] as number)
    const words = wordsOf(page)
    let count = 0
    while (count * 2 < words.length && rowAt(words, count * 2, page.last) <= row) count += 1
    const left = { ...page, ids: page.ids.subarray(count * bytesPerId) }
    if (left.ids.length === 0) this.#file.statement('delete from headrace_id_page where last = ?').run(page.last)
    else this.#file.statement('update headrace_id_page set ids = ?, crc = ? where last = ?').run(left.ids, crcOf(left), page.last)
    this.#file.afterCommit(() => {
      this.#size -= count
      this.#first = row + 1
      if (left.ids.length > 0) return
      this.#lastRows.shift()
      this.#index?.dropBelow(++this.#dropped)
    })
    return count
  }

  compact(): void {
    this.#index?.compact()
  }

  #writePage(pairs: readonly number[], openMs: number): void {
    const last = pairs.at(-1) as number
    const words = new Uint32Array(pairs.length)
    for (let at = 0; at < pairs.length; at += 2) {
      words[at] = pairs[at] as number
      words[at + 1] = (((pairs[at] as number) / 2 ** 32) << 24) | (last - (pairs[at + 1] as number))
    }
    const page = { last, open_ms: Math.floor(openMs), ids: new Uint8Array(words.buffer), bits: 40 }
    this.#file
      .statement('insert into headrace_id_page (last, open_ms, ids, bits, crc) values (?, ?, ?, ?, ?)')
      .run(page.last, page.open_ms, page.ids, page.bits, crcOf(page))
    this.#file.afterCommit(() => {
      this.#first ??= firstRowOf(page)
      this.#lastRows.push(last)
      this.#tail = []
    })
  }

  #read(last: number): PageRow {
    const page = this.#file.statement('select * from headrace_id_page where last = ?').get(last) as PageRow | undefined
    if (page === undefined) throw corruptFileError(this.#file, `the page of ids up to row ${last} is missing`)
    return this.#verify(page)
  }

  #verify(page: PageRow): PageRow {
    if (crcOf(page) !== page.crc) throw corruptFileError(this.#file, `the page of ids up to row ${page.last} has a wrong checksum`)
    return page
  }
}
