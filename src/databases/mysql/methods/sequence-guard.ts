/**
 * A MariaDB session is shared only while no *reader* is known (`catalog/sequence-readers.ts`). But a migration may add
 * one at any time. So before a result counts, the session confirms that there is still none.
 */
import { errno, errnoOf } from '../../../connections/mysql/errors.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { migrationCountQuery, qualifiersIn, type Search, type SequenceReaders } from '../catalog/sequence-readers.ts'
import type { QueryFunction } from '../system-tables/location.ts'

/** The server itself has no error with this number. */
const countChangedErrno = 31_001

const requireCount = (count: number): string =>
  `if (${migrationCountQuery}) <> ${count} then signal sqlstate '45000' set mysql_errno = ${countChangedErrno}; end if`

export class SequenceGuard {
  /** True if the session may have taken a number from a sequence. */
  mayHaveNumbers = false
  readonly #readers: SequenceReaders
  /** Those of the app's statements since the last confirmation. */
  readonly #qualifiers = new Set<string>()

  constructor(readers: SequenceReaders) {
    this.#readers = readers
  }

  /** `text` is a statement, or the name of a table. */
  record(text: string, isReadOnly: boolean): void {
    this.mayHaveNumbers ||= !isReadOnly
    if (this.mayHaveNumbers) for (const name of qualifiersIn(text)) this.#qualifiers.add(name)
  }

  /**
   * Calls `send` if there is no reader, and otherwise fails like a deadlock, so that the work runs again. `send` must begin
   * with the given statements, which usually confirm this in its round trip. If they fail, it is called again.
   */
  async confirm(query: QueryFunction, send: (statements: string[]) => Promise<unknown>): Promise<void> {
    const search = (await this.#confirmLast(send)) ?? (await this.#confirmAnew(query, send))
    this.mayHaveNumbers = search.hasSequence
    this.#qualifiers.clear()
  }

  async #confirmLast(send: (statements: string[]) => Promise<unknown>): Promise<Search | null> {
    const { last } = this.#readers
    if (last === null || last.hasReader || last.settledCount === null) return null
    for (const name of this.#qualifiers) if (last.unsearched.has(name)) return null
    try {
      await send([requireCount(last.settledCount)])
      return last
    } catch (error) {
      if (errnoOf(error) === countChangedErrno) return null
      throw error
    }
  }

  async #confirmAnew(query: QueryFunction, send: (statements: string[]) => Promise<unknown>): Promise<Search> {
    const search = await this.#readers.search(query, this.#qualifiers)
    if (search.hasReader)
      throw new HeadraceError('sql-conflict', 'A use of lastval has just been noticed.', { details: { errno: errno.deadlock } })
    await send([])
    return search
  }
}
