/**
 * The lease that decides which relay of an outbox is active. One database row names the active relay. As a heartbeat,
 * that relay rewrites the row twice per lease period. The lease ends in any of these cases:
 *
 * - The holder has released the lease (`until_ms` is 0).
 * - Another relay has seen the row unchanged for a whole lease period.
 * - The time in `until_ms` has passed. This rule is needed because a process may not live long enough to watch the row
 *   for a whole lease period.
 *
 * The clocks of machines differ, while the database's clock is the same for all relays. However, a database may not
 * report its time. A relay therefore computes `until_ms` from the later of its local time and the
 * database's time, and treats `until_ms` as passed only when it has passed on both clocks.
 */
import type { Database, Row, SqlValue } from '../../../databases/contract.ts'
import { clientName } from '../../../std/os/client-name.ts'
import { HeartbeatAge } from '../../../std/async/heartbeat-age.ts'

export const ownerTable = 'message_outbox_owner'
/** The resolution assumed for the database's clock. Some databases report the time in whole seconds. */
const clockStepMs = 1_000

interface OwnerRow extends Row {
  readonly owner: string
  readonly until_ms: SqlValue
}

export class RelayLease {
  readonly #name = clientName()
  readonly #ttlMs: number
  readonly #heartbeatAge = new HeartbeatAge<string>()
  /** Another relay's lease has expired when its heartbeat has not changed for longer than this. */
  #heartbeatAgeMsMax = 0
  /** The last `until_ms` that this relay wrote, and the `performance.now()` of that write. It may not have committed. */
  #lastWrite = { untilMs: 0, at: 0 }

  constructor(ttlMs: number) {
    this.#ttlMs = ttlMs
  }

  /** The minimum time for which this relay holds the lease after `acquire` returns true. */
  get heldMsMin(): number {
    return this.#ttlMs / 2
  }

  /** Acquires or extends the lease in the given transaction. Returns false if another relay holds the lease. */
  async acquire(database: Database): Promise<boolean> {
    await database.insertMany(ownerTable, [{ scope: 'relay', owner: this.#name, until_ms: 0 }], { onConflict: 'ignore' })
    const row = await lockOwnerRow(database)
    // Read the time only after the row lock has been acquired. The lease holder may have extended the lease during the wait.
    const now = performance.now()
    const untilMs = Number(row?.until_ms ?? 0)
    const isOwn = row?.owner === this.#name
    if (untilMs !== 0) {
      if (!isOwn && !(await this.#isExpired(database, `${row?.owner} ${untilMs}`, untilMs, now))) return false
      if (isOwn && untilMs === this.#lastWrite.untilMs && now - this.#lastWrite.at < this.#ttlMs / 2) return true
    }
    const [localTime, databaseTime] = [Date.now(), await readDatabaseTime(database)]
    // Add the milliseconds of the local clock to the database's whole seconds, so that two heartbeats in the same second differ.
    const end = Math.max(localTime, databaseTime - (databaseTime % clockStepMs) + (localTime % clockStepMs)) + this.#ttlMs
    // Each heartbeat must change `until_ms`, even if the clock has been set back.
    this.#lastWrite = { untilMs: end === untilMs ? end + 1 : end, at: now }
    await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', owner: this.#name, until_ms: this.#lastWrite.untilMs }])
    return true
  }

  async release(database: Database): Promise<void> {
    if ((await lockOwnerRow(database))?.owner === this.#name)
      await database.updateMany(ownerTable, 'scope', [{ scope: 'relay', until_ms: 0 }])
  }

  /** Reads the database's clock only once for each new heartbeat. */
  async #isExpired(database: Database, heartbeat: string, untilMs: number, now: number): Promise<boolean> {
    const ageMs = this.#heartbeatAge.observe(heartbeat, now)
    if (ageMs === 0) {
      // This default stays in effect if reading the database's clock fails.
      this.#heartbeatAgeMsMax = this.#ttlMs
      const time = Math.min(Date.now(), await readDatabaseTime(database))
      this.#heartbeatAgeMsMax = Math.min(this.#ttlMs, untilMs + clockStepMs - time)
    }
    return ageMs > this.#heartbeatAgeMsMax
  }
}

/** A relay's options do not name the database. Only PostgreSQL's timestamp includes a UTC offset. */
export const isPostgres = async (database: Database): Promise<boolean> => /[+-]\d\d(:\d\d)? *$/.test(await readTimestampText(database))

/** The query is valid in every supported database. */
async function readTimestampText(database: Database): Promise<string> {
  const [row] = await database.sql<{ readonly clock: string }>`select cast(current_timestamp as char(40)) as clock`
  return String(row?.clock)
}

/** Returns the database's time in milliseconds since 1970, or 0 if the database does not report it in ISO 8601 format. */
async function readDatabaseTime(database: Database): Promise<number> {
  // SQLite and Headrace's MySQL sessions report the time in UTC, without an offset.
  const [, day, time, hours = '+00', minutes = ':00'] =
    /^(\S+) ([\d:.]+)([+-]\d\d)?(:\d\d)? *$/.exec(await readTimestampText(database)) ?? []
  return Date.parse(`${day}T${time}${hours}${minutes}`) || 0
}

async function lockOwnerRow(database: Database): Promise<OwnerRow | undefined> {
  const [row] = await database.selectIn<OwnerRow>(ownerTable, 'scope', ['relay'], { lock: true })
  return row
}
