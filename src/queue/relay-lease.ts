/**
 * Which relay of an outbox works: one row names it, and that relay rewrites the row
 * twice in each lease. The lease is over when it was given back, or when another
 * relay has seen the row unchanged for as long as a lease lasts.
 *
 * `until_ms` is 0 for a lease that was given back. Any other value is only a sign of
 * life here. It is the end by the holder's wall clock, since relays of earlier
 * releases read it as that.
 */
import type { Database, Row, SqlValue } from '../databases/contract.ts'
import { clientName } from '../std/client-name.ts'
import { Silence } from '../std/silence.ts'

const ownerTable = 'message_outbox_owner'

interface OwnerRow extends Row {
  readonly owner: string
  readonly until_ms: SqlValue
}

export class RelayLease {
  readonly #name = clientName()
  readonly #ttlMs: number
  readonly #silence = new Silence<string>()
  /** What this relay wrote last, and when by `performance.now()`. The transaction may have failed. */
  #written = { untilMs: 0, at: 0 }

  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs
  }

  /** Takes or extends the lease in this transaction. False while another relay has it. */
  async hold(database: Database): Promise<boolean> {
    await database.insertMany(ownerTable, [{ scope: 'relay', owner: this.#name, until_ms: 0 }], { onConflict: 'ignore' })
    const row = await lockedRow(database)
    // After the wait for the row: its owner may have extended it meanwhile.
    const now = performance.now()
    const untilMs = Number(row?.until_ms ?? 0)
    const isOwn = row?.owner === this.#name
    if (untilMs !== 0) {
      if (!isOwn && this.#silence.look(`${row?.owner} ${untilMs}`, now) <= this.#ttlMs) return false
      if (isOwn && untilMs === this.#written.untilMs && now - this.#written.at < this.#ttlMs / 2) return true
    }
    const end = Date.now() + this.#ttlMs
    // The sign has to change, also when the clock was set back.
    this.#written = { untilMs: end === untilMs ? end + 1 : end, at: now }
    await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', owner: this.#name, until_ms: this.#written.untilMs }])
    return true
  }

  async release(database: Database): Promise<void> {
    if ((await lockedRow(database))?.owner === this.#name) await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', until_ms: 0 }])
  }
}

async function lockedRow(database: Database): Promise<OwnerRow | undefined> {
  const [row] = await database.selectIn<OwnerRow>(ownerTable, 'scope', ['relay'], { lock: true })
  return row
}
