/**
 * Which relay of an outbox works: one row names it, and that relay rewrites the row
 * twice in each lease. The lease is over when it was given back (`until_ms` is 0), when
 * another relay has seen the row unchanged for as long as a lease lasts, or when
 * `until_ms` has passed: a process may not live for a whole lease.
 *
 * The clocks of machines differ, and that of the database is the same for all. Relays of
 * earlier releases go by their own. So `until_ms` is written by the later of the
 * relay's clock and the database's, and has passed when it has by both.
 */
import type { Database, Row, SqlValue } from '../../databases/contract.ts'
import { clientName } from '../../std/os/client-name.ts'
import { Silence } from '../../std/async/heartbeat-age.ts'

const ownerTable = 'message_outbox_owner'
/** Some databases tell their time in whole seconds. */
const clockStepMs = 1_000

interface OwnerRow extends Row {
  readonly owner: string
  readonly until_ms: SqlValue
}

export class RelayLease {
  readonly #name = clientName()
  readonly #ttlMs: number
  readonly #silence = new Silence<string>()
  /** The silence after which the lease of another relay is over, in milliseconds. */
  #silenceMsMax = 0
  /** What this relay wrote last, and when by `performance.now()`. The transaction may have failed. */
  #written = { untilMs: 0, at: 0 }

  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs
  }

  /** For how long the lease lasts at least, in milliseconds from a call of `hold` that answers true. */
  get heldMsMin(): number {
    return this.#ttlMs / 2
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
      if (!isOwn && !(await this.#isOver(database, `${row?.owner} ${untilMs}`, untilMs, now))) return false
      if (isOwn && untilMs === this.#written.untilMs && now - this.#written.at < this.#ttlMs / 2) return true
    }
    const [own, shared] = [Date.now(), await timeOf(database)]
    // With this clock's milliseconds, no two signs of one second are the same.
    const end = Math.max(own, shared - (shared % clockStepMs) + (own % clockStepMs)) + this.#ttlMs
    // The sign has to change, also when the clock was set back.
    this.#written = { untilMs: end === untilMs ? end + 1 : end, at: now }
    await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', owner: this.#name, until_ms: this.#written.untilMs }])
    return true
  }

  async release(database: Database): Promise<void> {
    if ((await lockedRow(database))?.owner === this.#name) await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', until_ms: 0 }])
  }

  /** Reads the database's clock once for each sign. */
  async #isOver(database: Database, sign: string, untilMs: number, now: number): Promise<boolean> {
    const silenceMs = this.#silence.look(sign, now)
    if (silenceMs === 0) {
      // This holds when the clock cannot be read.
      this.#silenceMsMax = this.#ttlMs
      const time = Math.min(Date.now(), await timeOf(database))
      this.#silenceMsMax = Math.min(this.#ttlMs, untilMs + clockStepMs - time)
    }
    return silenceMs > this.#silenceMsMax
  }
}

/** Whether it is PostgreSQL, which alone tells its time with an offset. A relay is not told which database it has. */
export const isPostgres = async (database: Database): Promise<boolean> => /[+-]\d\d(:\d\d)? *$/.test(await toldTime(database))

/** Every database knows these words. */
async function toldTime(database: Database): Promise<string> {
  const [row] = await database.sql<{ readonly told: string }>`select cast(current_timestamp as char(40)) as told`
  return String(row?.told)
}

/** The database's time, in milliseconds since 1970; 0 when it is not told in the form of ISO 8601. */
async function timeOf(database: Database): Promise<number> {
  // SQLite and Headrace's sessions of MySQL tell UTC, without an offset.
  const [, day, time, hours = '+00', minutes = ':00'] = /^(\S+) ([\d:.]+)([+-]\d\d)?(:\d\d)? *$/.exec(await toldTime(database)) ?? []
  return Date.parse(`${day}T${time}${hours}${minutes}`) || 0
}

async function lockedRow(database: Database): Promise<OwnerRow | undefined> {
  const [row] = await database.selectIn<OwnerRow>(ownerTable, 'scope', ['relay'], { lock: true })
  return row
}
