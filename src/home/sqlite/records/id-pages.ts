/**
 * The ids of the outcomes in a file, by their fingerprints: in pages on disk, and in an index in memory.
 *
 * A page has the fingerprint and the row of a few thousand ids, in the order of the rows. The
 * ids since the last page are the *tail*. The index (`../../fingerprint-index.ts`) names the page or the
 * tail, and that names the row. A start makes the index from the pages, and reads no outcome for it.
 */
import { crc32 } from 'node:zlib'
import { FingerprintIndex, type BulkLoad } from '../../fingerprint-index.ts'
import { corruptFileError } from './checksum.ts'
import type { AppFile } from '../file.ts'

/** Ids after which a page is written. */
const idsPerPage = 4_096
const bytesPerId = 8
/** A page is written sooner when its outcomes would outlive their retention by this part of it. */
const overdueShareMax = 1 / 4
const rowMask = 2 ** 24 - 1

/**
 * `ids` has two words for each id: the 32 low bits of its fingerprint; then the 8 high bits, and in
 * 24 bits how many rows before `last` it is. A page of version 1 has no `bits`, and lacks the high ones.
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

/** The row of the first id of a page. */
export const firstRowOf = (page: Pick<PageRow, 'last' | 'ids'>): number => rowAt(wordsOf(page), 0, page.last)

function addTo(load: BulkLoad, words: Uint32Array, place: number): void {
  for (let at = 0; at < words.length; at += 2) load.add((words[at + 1] as number) >>> 24, (words[at] as number) | 0, place)
}

export class IdPages {
  readonly #file: AppFile
  readonly #index: FingerprintIndex | null
  /** The last row of each page. In the index, the first of them is the place `#dropped`, and the tail follows the last. */
  readonly #lastRows: number[] = []
  #dropped = 0
  /** Places below it are pages of version 1. */
  #version1Until = 0
  /** Fingerprint and row of each id since the last page. */
  #tail: number[] = []
  /** When the first and the last id of the tail were decided, in time that home was open. */
  #tailOpenMs = 0
  #lastOpenMs = 0
  #size = 0
  /** The first row of the first page; null without pages. */
  #first: number | null = null

  /** Reads and checks all pages; without `isIndexed` nothing can be found. Throws 'data-corrupt'. */
  constructor(file: AppFile, isIndexed: boolean) {
    this.#file = file
    this.#index = isIndexed ? new FingerprintIndex() : null
    const { bytes, pages } = file.run('select total(length(ids)) as bytes, count(*) as pages from headrace_id_page').get() as {
      bytes: number
      pages: number
    }
    const load = pages === 0 ? undefined : this.#index?.load(bytes / bytesPerId, pages)
    for (const page of file.run('select * from headrace_id_page order by last').iterate() as Iterable<PageRow>) {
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

  /** The last row that a page has; null without pages. */
  get last(): number | null {
    return this.#lastRows.at(-1) ?? null
  }

  /** Takes ids into the tail that are committed: the fingerprint and the row of each, in the order of the rows. */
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

  /** The same for ids of the open transaction, with a page when they fill one. */
  insert(pairs: readonly number[], openMs: number): void {
    this.#file.afterCommit(() => this.addToTail(pairs, openMs))
    if (this.#tail.length + pairs.length >= idsPerPage * 2) this.#writePage([...this.#tail, ...pairs], openMs)
  }

  /** The rows that have an id with one of these fingerprints, in their order. Throws 'data-corrupt'. */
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
      // A set of numbers beyond 32 bits is slow, and few ids of a page are wanted.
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

  /** Whether the tail would outlive its retention for long if it waited for a full page. */
  isTailOverdue(openMs: number, retentionMs: number): boolean {
    return this.#tail.length > 0 && openMs - this.#tailOpenMs >= retentionMs * overdueShareMax
  }

  /** Makes a page of the tail. */
  flushTail(): void {
    if (this.#tail.length > 0) this.#writePage(this.#tail, this.#lastOpenMs)
  }

  /** The rows of the oldest page, if it was written by then. */
  oldest(openMsMax: number): { readonly first: number; readonly last: number } | null {
    const [last] = this.#lastRows
    const isOld =
      last !== undefined && this.#file.run('select 1 from headrace_id_page where last = ? and open_ms <= ?').get(last, openMsMax)
    return isOld ? { first: this.#first as number, last } : null
  }

  /** Takes the ids up to a row out of the oldest page, and returns how many these are. The index has them until the page is gone. */
  dropUpTo(row: number): number {
    const page = this.#read(this.#lastRows[0] as number)
    const words = wordsOf(page)
    let count = 0
    while (count * 2 < words.length && rowAt(words, count * 2, page.last) <= row) count += 1
    const left = { ...page, ids: page.ids.subarray(count * bytesPerId) }
    if (left.ids.length === 0) this.#file.run('delete from headrace_id_page where last = ?').run(page.last)
    else this.#file.run('update headrace_id_page set ids = ?, crc = ? where last = ?').run(left.ids, crcOf(left), page.last)
    this.#file.afterCommit(() => {
      this.#size -= count
      this.#first = row + 1
      if (left.ids.length > 0) return
      this.#lastRows.shift()
      this.#index?.dropBelow(++this.#dropped)
    })
    return count
  }

  /** Gives back some memory of ids that were dropped. */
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
      .run('insert into headrace_id_page (last, open_ms, ids, bits, crc) values (?, ?, ?, ?, ?)')
      .run(page.last, page.open_ms, page.ids, page.bits, crcOf(page))
    this.#file.afterCommit(() => {
      this.#first ??= firstRowOf(page)
      this.#lastRows.push(last)
      this.#tail = []
    })
  }

  #read(last: number): PageRow {
    const page = this.#file.run('select * from headrace_id_page where last = ?').get(last) as PageRow | undefined
    if (page === undefined) throw corruptFileError(this.#file, `the page of ids up to row ${last} is missing`)
    return this.#verify(page)
  }

  #verify(page: PageRow): PageRow {
    if (crcOf(page) !== page.crc) throw corruptFileError(this.#file, `the page of ids up to row ${page.last} has a wrong checksum`)
    return page
  }
}
