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
import { HeartbeatAge } from '../../std/async/heartbeat-age.ts'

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
  readonly #heartbeatAge = new HeartbeatAge<string>()
  /** The silence after which the lease of another relay is over, in milliseconds. */
  #heartbeatAgeMsMax = 0
  /** What this relay wrote last, and when by `performance.now()`. The transaction may have failed. */
  #lastWrite = { untilMs: 0, at: 0 }

  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs
  }

  /** For how long the lease lasts at least, in milliseconds from a call of `acquire` that answers true. */
  get heldMsMin(): number {
    return this.#ttlMs / 2
  }

  /** Takes or extends the lease in this transaction. False while another relay has it. */
  async acquire(database: Database): Promise<boolean> {
    await database.insertMany(ownerTable, [{ scope: 'relay', owner: this.#name, until_ms: 0 }], { onConflict: 'ignore' })
    const row = await lockOwnerRow(database)
    // After the wait for the row: its owner may have extended it meanwhile.
    const now = performance.now()
    const untilMs = Number(row?.until_ms ?? 0)
    const isOwn = row?.owner === this.#name
    if (untilMs !== 0) {
      if (!isOwn && !(await this.#isExpired(database, `${row?.owner} ${untilMs}`, untilMs, now))) return false
      if (isOwn && untilMs === this.#lastWrite.untilMs && now - this.#lastWrite.at < this.#ttlMs / 2) return true
    }
    const [localTime, databaseTime] = [Date.now(), await readDatabaseTime(database)]
    // With this clock's milliseconds, no two signs of one second are the same.
    const end = Math.max(localTime, databaseTime - (databaseTime % clockStepMs) + (localTime % clockStepMs)) + this.#ttlMs
    // The sign has to change, also when the clock was set back.
    this.#lastWrite = { untilMs: end === untilMs ? end + 1 : end, at: now }
    await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', owner: this.#name, until_ms: this.#lastWrite.untilMs }])
    return true
  }

  async release(database: Database): Promise<void> {
    if ((await lockOwnerRow(database))?.owner === this.#name)
      await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', until_ms: 0 }])
  }

  /** Reads the database's clock once for each sign. */
  async #isExpired(database: Database, heartbeat: string, untilMs: number, now: number): Promise<boolean> {
    const ageMs = this.#heartbeatAge.observe(heartbeat, now)
    if (ageMs === 0) {
      // This holds when the clock cannot be read.
      this.#heartbeatAgeMsMax = this.#ttlMs
      const time = Math.min(Date.now(), await readDatabaseTime(database))
      this.#heartbeatAgeMsMax = Math.min(this.#ttlMs, untilMs + clockStepMs - time)
    }
    return ageMs > this.#heartbeatAgeMsMax
  }
}

/** Whether it is PostgreSQL, which alone tells its time with an offset. A relay is not told which database it has. */
export const isPostgres = async (database: Database): Promise<boolean> => /[+-]\d\d(:\d\d)? *$/.test(await readTimestampText(database))

/** Every database knows these words. */
async function readTimestampText(database: Database): Promise<string> {
  const [row] = await database.sql<{ readonly told: string }>`select cast(current_timestamp as char(40)) as told`
  return String(row?.told)
}

/** The database's time, in milliseconds since 1970; 0 when it is not told in the form of ISO 8601. */
async function readDatabaseTime(database: Database): Promise<number> {
  // SQLite and Headrace's sessions of MySQL tell UTC, without an offset.
  const [, day, time, hours = '+00', minutes = ':00'] =
    /^(\S+) ([\d:.]+)([+-]\d\d)?(:\d\d)? *$/.exec(await readTimestampText(database)) ?? []
  return Date.parse(`${day}T${time}${hours}${minutes}`) || 0
}

async function lockOwnerRow(database: Database): Promise<OwnerRow | undefined> {
  const [row] = await database.selectIn<OwnerRow>(ownerTable, 'scope', ['relay'], { lock: true })
  return row
}
