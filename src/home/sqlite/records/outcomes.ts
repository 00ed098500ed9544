/**
 * Stores the outcomes of commands, and with them the ids of the commands that have finished.
 *
 * Outcomes are only appended, with up to 32 outcomes of one batch per row. They are found through stored pages that map
 * the hashes of ids to rows (id-pages.ts). Every row has a checksum, and a row that a page refers to must exist. So an
 * id cannot be lost silently, which would let its command be applied twice.
 *
 * Outcomes expire by the total time that home has been open. They are deleted a few rows at a time, oldest first.
 *
 * A row is JSON, like every other record. A format of its own would save less than 1 µs per outcome.
 */
import type { StoredOutcome } from '../../contract.ts'
import { createFingerprinter } from '../../fingerprint-index.ts'
import { corruptFileError, withChecksum, parseChecked } from './checksum.ts'
import type { AppFile } from '../app-file.ts'
import { IdPages } from './id-pages.ts'

const outcomesPerRow = 32
/**
 * The number of bytes of expired outcome rows that are deleted in one step. Such a step blocks the event loop for about
 * a millisecond. A step deletes twice the size of the last batch if that is more, so that expiry keeps up with the
 * writes.
 */
const dropBytes = 256 * 1024

type FullValues = [id: string, status: StoredOutcome['status'], digest: string, body: string, position: number, at: number]
/** An entry that has only an id stands for an outcome that was deleted. */
type Values = [id: string] | FullValues

const isFull = (values: Values): values is FullValues => values.length > 1
const outcomeOf = ([id, status, digest, body, position, at]: FullValues): StoredOutcome => ({ id, status, digest, body, position, at })

export interface OutcomeRow {
  readonly n: number
  readonly outcomes: string
  readonly crc: number
}

const valuesOf = (file: AppFile, { n, outcomes, crc }: OutcomeRow): Values[] =>
  parseChecked(file, `row ${n} of its outcomes`, outcomes, crc, n)

/** Returns the outcomes of a row, with null in place of each deleted outcome. Throws 'data-corrupt'. */
export const outcomesIn = (file: AppFile, row: OutcomeRow): (StoredOutcome | null)[] =>
  valuesOf(file, row).map((values) => (isFull(values) ? outcomeOf(values) : null))

export class Outcomes {
  readonly pages: IdPages
  readonly #file: AppFile
  readonly #fingerprintOf: (id: string) => number
  #next: number
  #batchBytes = 0

  /** If `isIndexed` is false, no index is built, and outcomes cannot be looked up. Throws 'data-corrupt'. */
  constructor(file: AppFile, identity: string, openMs: number, isIndexed: boolean) {
    this.#file = file
    this.#fingerprintOf = createFingerprinter(identity)
    this.pages = new IdPages(file, isIndexed)
    const { last } = this.pages
    const rest = file
      .statement('select n, outcomes, crc from headrace_outcome where n > ? order by n')
      .all(last ?? 0) as unknown as OutcomeRow[]
    this.#next = last === null ? (rest[0]?.n ?? 1) : last + 1
    for (const row of rest) {
      if (row.n !== this.#next) throw corruptFileError(file, `row ${this.#next} of its outcomes is missing`)
      const pairs = valuesOf(file, row).flatMap(([id]) => [this.#fingerprintOf(id), row.n])
      this.pages.addToTail(pairs, openMs)
      this.#next += 1
    }
  }

  /** The number of stored ids. An id that got a second outcome after a redrive counts twice, until its first entry expires. */
  get size(): number {
    return this.pages.size
  }

  /** Appends outcomes. Must be called at most once per transaction. */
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

  /** Ids without an outcome are omitted. Throws 'data-corrupt'. */
  find(ids: readonly string[]): Map<string, StoredOutcome> {
    const found = new Map<string, StoredOutcome>()
    const rows = this.#rowsOf(ids)
    if (rows.length === 0) return found
    const wanted = new Set(ids)
    for (const n of rows)
      for (const values of this.#read(n)) if (isFull(values) && wanted.has(values[0])) found.set(values[0], outcomeOf(values))
    return found
  }

  /** Deletes the outcomes of commands that are being redriven. */
  delete(ids: readonly string[]): void {
    const deleted = new Set(ids)
    for (const n of this.#rowsOf(ids)) {
      // Leave the deleted outcome's id in its row, so that the row's number of entries still matches its page.
      const after = this.#read(n).map((values): Values => (deleted.has(values[0]) ? [values[0]] : values))
      this.#file.statement('update headrace_outcome set outcomes = ?, crc = ? where n = ?').run(...withChecksum(after, n), n)
    }
  }

  /**
   * Deletes some outcome rows from the start of the given range, and returns the number of outcomes that were removed.
   * The range must be the rows of the oldest page.
   *
   * A failed outcome is kept, by appending it again, if `stays` returns true for its command's position. If `stays` is
   * null, no outcome is retained, and the rows are not read.
   */
  dropSome(
    { first, last }: { readonly first: number; readonly last: number },
    stays: ((position: number) => boolean) | null,
    openMs: number,
  ): number {
    const upTo = this.#lastToDrop(first, last)
    const failed = stays === null ? [] : this.#failedIn(first, upTo).filter(({ position }) => stays(position))
    this.#file.statement('delete from headrace_outcome where n <= ?').run(upTo)
    const dropped = this.pages.dropUpTo(upTo)
    this.insert(failed, openMs)
    this.#file.afterCommit(() => {
      this.#batchBytes = 0
    })
    return dropped - failed.length
  }

  /** Returns the last row to delete in one call. `octet_length` returns the size of a row without reading its text. */
  #lastToDrop(first: number, last: number): number {
    const sizes = this.#file.statement('select n, octet_length(outcomes) as bytes from headrace_outcome where n between ? and ? order by n')
    let sum = 0
    for (const { n, bytes } of sizes.iterate(first, last) as Iterable<{ n: number; bytes: number }>) {
      sum += bytes
      if (sum >= Math.max(dropBytes, this.#batchBytes * 2)) return n
    }
    return last
  }

  #failedIn(first: number, last: number): StoredOutcome[] {
    const rows = this.#file
      .statement(`select n, outcomes, crc from headrace_outcome where n between ? and ? and instr(outcomes, '"failed"') order by n`)
      .all(first, last) as unknown as OutcomeRow[]
    return rows.flatMap((row) =>
      valuesOf(this.#file, row).flatMap((values) => (isFull(values) && values[1] === 'failed' ? outcomeOf(values) : [])),
    )
  }

  #rowsOf(ids: readonly string[]): number[] {
    return this.pages.rowsOf(ids.map(this.#fingerprintOf))
  }

  #read(n: number): Values[] {
    const row = this.#file.statement('select n, outcomes, crc from headrace_outcome where n = ?').get(n) as OutcomeRow | undefined
    if (row === undefined) throw corruptFileError(this.#file, `row ${n} of its outcomes is missing`)
    return valuesOf(this.#file, row)
  }
}
