/**
 * Which relay of an outbox works: one row names it, and the time until which it may.
 *
 * That time is of the owner's wall clock, which may be wrong or be set. So a lease
 * is over, too, when its row has not changed for as long as a lease lasts, on a
 * clock that nobody sets.
 */
import type { Database, Row, SqlValue } from '../databases/contract.ts'
import { clientName } from '../std/client-name.ts'

export const ownerTable = 'message_outbox_owner'

interface OwnerRow extends Row {
  readonly owner: string
  readonly until_ms: SqlValue
}

export class RelayLease {
  readonly #name = clientName()
  readonly #ttlMs: number
  /** The lease of another relay, and since when it is seen, in milliseconds of `performance.now()`. */
  #seen = { untilMs: 0, since: 0 }

  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs
  }

  /** Takes or extends the lease in this transaction. False while another relay has it. */
  async hold(database: Database): Promise<boolean> {
    await database.insertMany(ownerTable, [{ scope: 'relay', owner: this.#name, until_ms: 0 }], { onConflict: 'ignore' })
    const row = await lockedRow(database)
    // After the wait for the row: its owner may have extended it meanwhile.
    const now = Date.now()
    const untilMs = Number(row?.until_ms ?? 0)
    const isOwn = row?.owner === this.#name
    if (!isOwn && untilMs > now && !this.#isStale(untilMs)) return false
    if (!isOwn || untilMs < now + this.#ttlMs / 2 || untilMs > now + this.#ttlMs)
      await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', owner: this.#name, until_ms: now + this.#ttlMs }])
    return true
  }

  async release(database: Database): Promise<void> {
    if ((await lockedRow(database))?.owner === this.#name) await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', until_ms: 0 }])
  }

  #isStale(untilMs: number): boolean {
    if (untilMs !== this.#seen.untilMs) this.#seen = { untilMs, since: performance.now() }
    return performance.now() - this.#seen.since > this.#ttlMs
  }
}

async function lockedRow(database: Database): Promise<OwnerRow | undefined> {
  const [row] = await database.selectIn<OwnerRow>(ownerTable, 'scope', ['relay'], { lock: true })
  return row
}
