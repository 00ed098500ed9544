/**
 * Outcomes, and the ids that were ever decided.
 *
 * Outcomes are only appended, up to 32 of one batch in a row, and found by the pages
 * of their ids (id-pages.ts). Every row has a checksum, and a row that a page names
 * must be there: an id cannot be lost in silence, and applied twice.
 *
 * Outcomes expire by the time that home was open, some rows at a time, oldest first.
 */
import type { StoredOutcome } from '../../contract.ts'
import { createFingerprinter } from '../../fingerprint-index.ts'
import { corruptFileError, withChecksum, parseChecked } from './checksum.ts'
import type { AppFile } from '../file.ts'
import { IdPages } from './id-pages.ts'

const outcomesPerRow = 32
/** Bytes of rows that are dropped in one go: about a millisecond of the event loop. Twice the last batch if that is more, so as to keep up. */
const dropBytes = 256 * 1024

type FullValues = [id: string, status: StoredOutcome['status'], digest: string, body: string, position: number, at: number]
/** An id alone is that of an outcome that was forgotten. */
type Values = [id: string] | FullValues

const isFull = (values: Values): values is FullValues => values.length > 1
const outcomeOf = ([id, status, digest, body, position, at]: FullValues): StoredOutcome => ({ id, status, digest, body, position, at })

interface OutcomeRow {
  readonly n: number
  readonly outcomes: string
  readonly crc: number
}

export class Outcomes {
  readonly pages: IdPages
  readonly #file: AppFile
  readonly #fingerprintOf: (id: string) => number
  /** The row that is written next. */
  #next: number
  #batchBytes = 0

  /** Without `isIndexed` no outcome can be found. Throws 'data-corrupt'. */
  constructor(file: AppFile, identity: string, openMs: number, isIndexed: boolean) {
    this.#file = file
    this.#fingerprintOf = createFingerprinter(identity)
    this.pages = new IdPages(file, isIndexed)
    const { last } = this.pages
    const rest = file.run('select n, outcomes, crc from headrace_outcome where n > ? order by n').all(last ?? 0) as OutcomeRow[]
    this.#next = last === null ? (rest[0]?.n ?? 1) : last + 1
    for (const row of rest) {
      if (row.n !== this.#next) throw corruptFileError(file, `row ${this.#next} of its outcomes is missing`)
      const pairs = this.#valuesOf(row).flatMap(([id]) => [this.#fingerprintOf(id), row.n])
      this.pages.addToTail(pairs, openMs)
      this.#next += 1
    }
  }

  /** How many ids are remembered: one that was decided again after a redrive counts twice, until the first expires. */
  get size(): number {
    return this.pages.size
  }

  /** Once in a transaction. */
  insert(outcomes: readonly StoredOutcome[], openMs: number): void {
    if (outcomes.length === 0) return
    const rows: [number, string, number][] = []
    const pairs: number[] = []
    for (let start = 0; start < outcomes.length; start += outcomesPerRow) {
      const n = this.#next + rows.length
      const values: Values[] = []
      for (const { id, status, digest, body, position, at } of outcomes.slice(start, start + outcomesPerRow)) {
        values.push([id, status, digest, body, position, at])
        pairs.push(this.#fingerprintOf(id), n)
      }
      rows.push([n, ...withChecksum(values, n)])
    }
    this.#file.insertRows('insert into headrace_outcome', rows)
    this.pages.insert(pairs, openMs)
    this.#file.afterCommit(() => {
      this.#next += rows.length
      this.#batchBytes = rows.reduce((sum, [, text]) => sum + text.length, 0)
    })
  }

  /** Those of the ids that have an outcome. Throws 'data-corrupt'. */
  find(ids: readonly string[]): Map<string, StoredOutcome> {
    const found = new Map<string, StoredOutcome>()
    const rows = this.#rowsOf(ids)
    if (rows.length === 0) return found
    const wanted = new Set(ids)
    for (const n of rows)
      for (const values of this.#read(n)) if (isFull(values) && wanted.has(values[0])) found.set(values[0], outcomeOf(values))
    return found
  }

  /** Forgets the outcomes of commands that are tried again. */
  delete(ids: readonly string[]): void {
    const deleted = new Set(ids)
    for (const n of this.#rowsOf(ids)) {
      // An id stays, so that the row has as many as its page knows.
      const after = this.#read(n).map((values): Values => (deleted.has(values[0]) ? [values[0]] : values))
      this.#file.run('update headrace_outcome set outcomes = ?, crc = ? where n = ?').run(...withChecksum(after, n), n)
    }
  }

  /**
   * Drops the first of these rows, which are those of the oldest page, and returns how many outcomes are gone. Failed
   * outcomes whose position `stays` are written anew; null: none stays, and no row is read.
   */
  dropSome(
    { first, last }: { readonly first: number; readonly last: number },
    stays: ((position: number) => boolean) | null,
    openMs: number,
  ): number {
    const upTo = this.#lastToDrop(first, last)
    const failed = stays === null ? [] : this.#failedIn(first, upTo).filter(({ position }) => stays(position))
    this.#file.run('delete from headrace_outcome where n <= ?').run(upTo)
    const dropped = this.pages.dropUpTo(upTo)
    this.insert(failed, openMs)
    this.#file.afterCommit(() => {
      this.#batchBytes = 0
    })
    return dropped - failed.length
  }

  /** `octet_length` reads no text. */
  #lastToDrop(first: number, last: number): number {
    const sizes = this.#file.run('select n, octet_length(outcomes) as bytes from headrace_outcome where n between ? and ? order by n')
    let sum = 0
    for (const { n, bytes } of sizes.iterate(first, last) as Iterable<{ n: number; bytes: number }>) {
      sum += bytes
      if (sum >= Math.max(dropBytes, this.#batchBytes * 2)) return n
    }
    return last
  }

  #failedIn(first: number, last: number): StoredOutcome[] {
    const rows = this.#file
      .run(`select n, outcomes, crc from headrace_outcome where n between ? and ? and instr(outcomes, '"failed"') order by n`)
      .all(first, last) as OutcomeRow[]
    return rows.flatMap((row) =>
      this.#valuesOf(row).flatMap((values) => (isFull(values) && values[1] === 'failed' ? outcomeOf(values) : [])),
    )
  }

  #rowsOf(ids: readonly string[]): number[] {
    return this.pages.rowsOf(ids.map(this.#fingerprintOf))
  }

  #read(n: number): Values[] {
    const row = this.#file.run('select n, outcomes, crc from headrace_outcome where n = ?').get(n) as OutcomeRow | undefined
    if (row === undefined) throw corruptFileError(this.#file, `row ${n} of its outcomes is missing`)
    return this.#valuesOf(row)
  }

  #valuesOf({ n, outcomes, crc }: OutcomeRow): Values[] {
    return parseChecked(this.#file, `row ${n} of its outcomes`, outcomes, crc, n)
  }
}
