/**
 * Protects the writes that follow a read of a missing row. A missing row cannot be locked, so another transaction may
 * insert it at any time, and the handler must not overwrite that row.
 *
 * An upsert of a missing row is therefore sent as an insert. If the row exists by then, the insert fails and its command
 * runs again. Other writes are dropped. But the handler may also have created the row itself: with a trigger, with its own
 * SQL, or with a key that only the database can compare. Or it has got a lock since, under which another transaction may
 * have inserted the row. The row is then *in doubt*:
 *
 * - An upsert is still sent as an insert, which is called a *trial*, until the database has refused one.
 * - Any other write is sent as it is, and `reruns.ts` checks after the run whose row it has met.
 *
 * A *blind* write changes a stored row that the run has not locked. A *time* is the number of writes that the run had made.
 */
import type { Row, SqlValue } from '../../databases/contract.ts'
import type { BoundTable } from './bound-table.ts'
import { idOf, nameOf } from './bound-tables.ts'
import { idTextOf } from './reserved-ids.ts'
import { leavesRowUnlocked, shapeOf, type Write } from './row-writes.ts'
import { LastUse } from './write-buffer.ts'

interface Use {
  /** Includes the key columns. */
  readonly values: Row
  readonly id: string | null
  readonly time: number
}

interface KeyRead {
  readonly table: BoundTable
  readonly where: Row
  /** The result of `idOf`, if the caller has it. */
  readonly id?: string | null
}

export interface BlindWrite extends Use, Write {
  /** The number of rows that the database has written, or null if the write has not been sent. */
  count: number | null
}

/** What may make a run invalid on one table. */
export interface Doubt {
  readonly table: BoundTable
  /** The keys that were read as missing, and whose row a later write may have met. */
  readonly missing: readonly Row[]
  /** True if an upsert has left a stored row unlocked, and a later call may have missed that row. */
  readonly isRowLost: boolean
  readonly blindWrites: readonly BlindWrite[]
}

export const asInsert = ({ shape, values, id }: Write): Write => ({
  shape: shapeOf(shape.table, 'insert', Object.keys(values)),
  values,
  id,
})

/**
 * True if the database may round the key or a trigger may change it, so that an upsert meets a row that a read has missed.
 * Under row-level security, that row is more likely hidden, and the handler expects a duplicate key. PostgreSQL
 * refuses any upsert with a rule, or without the privilege to update.
 */
const mayChangeKey = ({ id, shape: { table, sideEffectFallback } }: Write): boolean =>
  table.schema.hidesRows !== true &&
  table.schema.rewritesWrites !== true &&
  table.schema.isLockable !== false &&
  (id === null || sideEffectFallback !== null)

/** Decides whether the upsert of a row that is not locked is sent as a trial. */
type IsTrial = (table: BoundTable, name: string, wasMissing: boolean) => boolean
const ifMissing: IsTrial = (_table, _name, wasMissing) => wasMissing

/** What one run knows about the rows of one table. */
class KnownRows {
  /** By the name of a key: the time since which it is locked, and the last time at which its row was missing. */
  readonly lockedAt = new Map<string, number>()
  readonly missingAt = new Map<string, number>()
  /** By the name of a key: the value of `lockCount` when the last read that missed its row was started. */
  readonly locksAtMiss = new Map<string, number>()
  readonly misses: Use[] = []
  readonly blindWrites: BlindWrite[] = []
  /** By the text of an id from `nextId`: the time of the call. */
  idsAt: Map<string, number> | null = null
  /** The keys with such an id that the handler has not read. An update or a delete of such a key depends on no missing row. */
  reserved: Set<string> | null = null
  /** The keys whose rows were locked before the run's first call on the table. */
  lockedFirst: Set<string> | null = null
  hasReadNull = false
  hasChangedRows = false
  createdAt = 0
  createdUncomparedAt = 0

  lock(name: string, time: number): void {
    if (!this.lockedAt.has(name)) this.lockedAt.set(name, time)
  }
}

export class MissingRows {
  /** The number of reads that have returned locked rows. */
  lockCount = 0
  readonly #tables = new Map<BoundTable, KnownRows>()
  readonly #isTrial: IsTrial
  #sideEffectAt: number

  /** `hasOtherWrites` is true if the handler can also write with SQL, or through a policy. */
  constructor(hasOtherWrites: boolean, isTrial: IsTrial = ifMissing) {
    this.#sideEffectAt = hasOtherWrites ? Number.POSITIVE_INFINITY : 0
    this.#isTrial = isTrial
  }

  /** Records the result of a read by key, which was started at `time` and `lockCount`. */
  recordRead({ table, where: key, id }: KeyRead, isMissing: boolean, time: number, lockCount = this.lockCount): void {
    if (table.isWritable && !isMissing) this.lockCount += 1
    if (!table.isWritable || table.isSerializable) return
    const known = this.#record(table, key, isMissing, time, id)
    if (isMissing) known.locksAtMiss.set(nameOf(table, key), lockCount)
    known.hasReadNull ||= isMissing
    known.reserved?.delete(nameOf(table, key))
  }

  recordLockedFirst(table: BoundTable, key: Row): void {
    const known = this.#record(table, key, false, 0)
    known.lockedFirst = (known.lockedFirst ?? new Set()).add(nameOf(table, key))
  }

  /** Records the result of a `find`, which may have a row that another transaction has inserted since it was missing. */
  recordFound(table: BoundTable, rows: readonly Row[], time: number): void {
    if (table.isWritable && rows.length > 0) this.lockCount += 1
    const known = this.#tables.get(table)
    if (known === undefined || (known.misses.length === 0 && known.idsAt === null) || rows.length === 0) return
    for (const row of rows) this.recordRead({ table, where: row }, false, time)
    known.createdAt = time + 1
  }

  /** Records an id from `nextId`, which a row may have all the same if it was inserted with an explicit id. */
  recordId(table: BoundTable, id: SqlValue, time: number): void {
    const known = this.#tables.getOrInsertComputed(table, () => new KnownRows())
    known.idsAt = (known.idsAt ?? new Map()).set(String(id), time)
    if (table.key.length === 1) this.#recordIfReserved(table, known, { [table.idColumn]: id }, String(id))
  }

  /** Every key with an id from `nextId` was missing at that time. The other columns of a key are known only from a write. */
  #recordIfReserved(table: BoundTable, known: KnownRows, values: Row, name: string): void {
    const time = known.idsAt?.get(idTextOf(table, values))
    const missingAt = known.missingAt.get(name)
    if (time === undefined || time <= (missingAt ?? -1)) return
    this.#record(table, values, true, time)
    // AUTO_INCREMENT may give the id to another program's row.
    if (missingAt === undefined && table.schema.autoIncrement === undefined) known.reserved = (known.reserved ?? new Set()).add(name)
  }

  #record(table: BoundTable, values: Row, isMissing: boolean, time: number, id = idOf(table, table.key, values)): KnownRows {
    const known = this.#tables.getOrInsertComputed(table, () => new KnownRows())
    const name = nameOf(table, values, id)
    if (!isMissing) known.lock(name, time)
    else if (time < (known.lockedAt.get(name) ?? Number.POSITIVE_INFINITY)) {
      known.missingAt.set(name, time)
      known.misses.push({ values, id, time })
    }
    return known
  }

  /** Returns the write to send, or null if the write changes nothing. */
  protect(write: Write, time: number): Write | BlindWrite | null {
    const { shape, values, id } = write
    const { table } = shape
    const known =
      table.isSerializable || table.key.length === 0
        ? this.#tables.get(table)
        : this.#tables.getOrInsertComputed(table, () => new KnownRows())
    const sent = known === undefined || shape.method === 'insert' ? write : this.#forKnownRows(write, known, time)
    if (sent === null) return null
    if (known !== undefined && sent.shape.method !== 'insert') known.hasChangedRows = true
    if (shape.sideEffectFallback !== null) this.#sideEffectAt = Math.max(this.#sideEffectAt, time + 1)
    if (known !== undefined && shape.createsRows && table.key.length > 0) {
      if (!leavesRowUnlocked(sent.shape)) known.lock(nameOf(table, values, id), time + 1)
      known.createdAt = time + 1
      if (id === null || leavesRowUnlocked(sent.shape)) known.createdUncomparedAt = time + 1
    }
    return sent
  }

  #forKnownRows(write: Write, known: KnownRows, time: number): Write | null {
    const { shape, values, id } = write
    const { table, method } = shape
    const name = nameOf(table, values, id)
    if (known.lockedAt.has(name)) return write
    this.#recordIfReserved(table, known, values, name)
    const missingAt = known.missingAt.get(name)
    const mayBeCreatedAt = Math.max(this.#sideEffectAt, id === null ? known.createdAt : known.createdUncomparedAt)
    if (missingAt !== undefined && missingAt >= mayBeCreatedAt) {
      // This is undefined for an id from `nextId` that the handler has not read.
      const locksAtMiss = known.locksAtMiss.get(name)
      if (method === 'upsert' && (locksAtMiss === undefined || !mayChangeKey(write))) return asInsert(write)
      if (method !== 'upsert' && (locksAtMiss ?? this.lockCount) === this.lockCount) return null
    }
    if (table.isSerializable || (method !== 'upsert' && known.reserved?.has(name) === true)) return write
    // A shape of its own gives a trial a statement of its own, so that a refusal identifies it.
    if (method === 'upsert' && this.#isTrial(table, name, missingAt !== undefined))
      return { shape: { ...asInsert(write).shape, isTrial: true }, values, id }
    const blind: BlindWrite = { shape, values, id, time, count: null }
    known.blindWrites.push(blind)
    return blind
  }

  /** Returns the tables on which the run has both read a missing row, and sent a write to a stored row. */
  tablesAtRisk(): BoundTable[] {
    return [...this.#tables].flatMap(([table, { hasReadNull, hasChangedRows }]) => (hasReadNull && hasChangedRows ? [table] : []))
  }

  /** Call this after the run. A write that has not been sent may or may not meet a row. */
  doubts(): Doubt[] {
    const doubts: Doubt[] = []
    for (const [table, known] of this.#tables) {
      const doubt = doubtOf(table, known)
      if (doubt !== null) doubts.push(doubt)
    }
    return doubts
  }
}

function doubtOf(table: BoundTable, { misses, blindWrites: sent, lockedFirst }: KnownRows): Doubt | null {
  if (sent.length === 0 || (misses.length === 0 && table.schema.upsertMayLock !== false)) return null
  const blindWrites = sent.filter(({ values, id }) => lockedFirst?.has(nameOf(table, values, id)) !== true)
  const [met, missed] = [new LastUse(), new LastUse()]
  const deletedAt = new Map<string, number>()
  for (const { id, time } of misses) missed.note(id, time)
  for (const { shape, values, id, time, count } of blindWrites) {
    // An upsert that changes nothing counts no row, although it has met one.
    if (shape.createsRows || count !== 0) met.note(id, time)
    if (!shape.createsRows && (count ?? 0) === 0) missed.note(id, time)
    else if (shape.method === 'delete') deletedAt.set(nameOf(table, values, id), time)
  }
  // A key stays locked after the run has deleted its row.
  const missing = misses.flatMap(({ values, id, time }) =>
    met.of(id) >= time && time <= (deletedAt.get(nameOf(table, values, id)) ?? time) ? [values] : [],
  )
  const isRowLost = blindWrites.some(({ shape, id, time, count }) => leavesRowUnlocked(shape) && count !== 1 && missed.of(id) > time)
  return missing.length > 0 || isRowLost ? { table, missing, isRowLost, blindWrites } : null
}
