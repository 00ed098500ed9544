/**
 * How batches get their turn at rows that other programs lock, too, in any order.
 *
 * A batch that waits while it holds rows may be part of a deadlock: then everybody
 * stands, and the database may end the other transaction. A batch that never waits
 * never gets a row for which others stand in line. So it waits while it holds nothing:
 *
 *   give way    a statement does not get its rows. They are noted for the keys of its
 *               commands, and for a while batches hardly wait for any row.
 *   take a turn the next try of those keys begins by waiting in line for those rows, of
 *               one table. Where they are not known, or were not enough, the handler
 *               itself waits, for one command or segment; for a deferred key, the commit.
 *   rest        a turn holds up all other keys, whether it comes or not: while there are
 *               any, none is taken for three times as long. If it does not come, the row may
 *               be held for long: ever longer, only rows that are seen to change get turns.
 *
 * Commands that give way all the same are split or set aside (owner/batch/apply.ts), and lose no try.
 * An app that meets nobody pays for none of this.
 */
import { databasesIn } from '../../app/table.ts'
import { isLockedAtCommit } from '../../databases/failure-contract.ts'
import type { Batch } from '../../home/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Command } from '../command.ts'
import { ConflictLog } from './conflict-log.ts'
import { conflictIn, isClosed, isOfStorage } from './retry-policy.ts'
import type { Stalls } from '../health/stalls.ts'
import { type Access, accessTo, type Rows, type Wanted, wantedBy } from './contended-rows.ts'

/** How long a batch that may hold rows waits for another one, and for how long after a conflict, in milliseconds. */
const giveWayMs = 10
const givingWayMs = 1_000
/** The wait for a turn, in milliseconds. After `missesMin` misses a handler, or a commit, waits as long as a handler may take. */
const turnMs = 125
const missesMin = 2
/**
 * The same for rows that have changed while a command waits for them: their line moves. Of several it may hold
 * some, and PostgreSQL ends a transaction that has waited a second in a deadlock.
 */
const movingMs = { one: 2_000, several: 800 }
/** The rest after a turn, in times of its wait. For rows that are not seen to change it doubles with each miss in a row, up to the second. */
const restTimes = 3
const restTimesMax = 64
/** The part of a turn that brings no rest, in milliseconds: to split the batch and set its keys aside would take as long. */
const freeMs = { perKey: 2 * giveWayMs, max: 250 }
/** A key is alone, and needs no rest, when no other had a command for so many milliseconds. */
const aloneMs = 5_000
/** Tries with a turn, until a batch is split: one for each of two tables. */
const turnsMax = 2
/** After so many milliseconds without a conflict all is forgotten. */
const forgetMs = 60_000
/** Keys whose rows are noted, and rows whose digests are, at most. */
const keysMax = 10_000

/** What the next try of a key waits for. */
interface Want {
  readonly first: (Wanted & { readonly table: string; readonly rows: Rows }) | null
  /** The name of the command whose handler waits; null when none does. */
  readonly inHandlerOf: string | null
  readonly atCommit: boolean
}

/** The try under way: there is one at a time. */
interface Try {
  readonly served: Map<string, Want>
  /** Those that get no turn during a rest. They count again when their keys give way. */
  readonly putOff: Map<string, Want>
  /** A handler is still to wait for its turn. */
  isHandlerDue: boolean
  /** Its transaction is set to the long wait, also after a turn that did not come. */
  isPatient: boolean
  waitingSince: number | null
  hasWaited: boolean
  /** It has locked rows before its handlers. */
  hadTurn: boolean
  gaveWay: boolean
}

function newTry(served: Try['served'], putOff: Try['putOff'] = new Map()): Try {
  const isHandlerDue = [...served.values()].some(({ inHandlerOf }) => inHandlerOf !== null)
  return { served, putOff, isHandlerDue, isPatient: false, waitingSince: null, hasWaited: false, hadTurn: false, gaveWay: false }
}

export class Neighbours {
  readonly #log: ConflictLog
  readonly #stalls: Stalls
  readonly #handlerTimeoutMs: number
  readonly #wants = new Map<string, Want>()
  /** The last conflict, and when it was, on the monotonic clock; null when it is forgotten. */
  #last: { readonly conflict: HeadraceError; readonly at: number } | null = null
  /** Digests of rows, as they were before their last turn, and when that was, on the clock of `acceptedAt`. */
  readonly #seen = new Map<string, { readonly digest: string; readonly at: number }>()
  /** The key of the last command, and when one last had another key than the one before it. */
  readonly #keys = { last: '', changedAt: Number.NEGATIVE_INFINITY }
  /** Turns that did not come: in a row, and since all was forgotten. */
  #misses = { inRow: 0, all: 0 }
  /** Until when no turn is taken for rows that are not seen to change, and until when for none. */
  readonly #restUntil = { blind: 0, all: 0 }
  #try = newTry(new Map())
  #goesOn = false

  constructor(app: string, handlerTimeoutMs: number, stalls: Stalls) {
    this.#stalls = stalls
    this.#log = new ConflictLog(app)
    this.#handlerTimeoutMs = handlerTimeoutMs
  }

  /** Whether a try must call `begin`, `end` and `committed`. */
  get areAbout(): boolean {
    return this.#last !== null
  }

  /** Whether `before` must be called ahead of a handler. */
  get watchesHandlers(): boolean {
    return this.#try.isHandlerDue || this.#try.isPatient
  }

  /** Whether the handler under way waits for a turn: then its time is not its own. */
  get isWaiting(): boolean {
    return this.#try.waitingSince !== null
  }

  /** Whether the try under way had no turn, and the next one may have. */
  get mayTakeTurn(): boolean {
    return this.#try.served.size === 0 && !this.#isResting
  }

  get #isResting(): boolean {
    const now = performance.now()
    return now < this.#restUntil.all && now - this.#keys.changedAt < aloneMs
  }

  /** Before the handlers of a try. */
  async begin(batch: Batch, commands: readonly Command[]): Promise<void> {
    const quietMs = performance.now() - (this.#last?.at ?? 0)
    this.#noteKeys(commands)
    const wants = this.#takeWants(commands)
    // A try that had its rows and missed others is repeated at once: its turn would be lost.
    const goesOn = this.#goesOn
    this.#goesOn = false
    this.#try = this.#isResting && !goesOn ? newTry(new Map(), wants) : newTry(wants)
    if (this.#try.served.size > 0) await this.#lockFirst(batch, commands)
    else if (quietMs > forgetMs) return this.#forget()
    else if (quietMs > givingWayMs || commands.length === 0) return
    await this.#giveWay(batch)
  }

  /** Before the handlers of one segment, or the `run` of one command, outside of its savepoint. */
  async before(batch: Batch, commands: readonly Command[]): Promise<void> {
    if (this.#try.isPatient) return this.#giveWay(batch)
    if (!commands.some(({ entry }) => this.#try.served.get(entry.key)?.inHandlerOf === entry.command)) return
    this.#try.isHandlerDue = false
    await this.#waitInPlace(batch, commands[0]?.definition?.options.timeoutMs)
  }

  /** After the last handler. */
  async end(batch: Batch): Promise<void> {
    this.#try.isHandlerDue = false
    if (this.#try.isPatient) await this.#giveWay(batch)
    if (!this.#try.gaveWay && [...this.#try.served.values()].some(({ atCommit }) => atCommit)) await this.#waitInPlace(batch)
  }

  /** After the commit. */
  committed(): void {
    this.#endWait()
    if (!this.#try.hasWaited || this.#try.gaveWay) return
    this.#misses.inRow = 0
    this.#restUntil.blind = 0
  }

  /** Takes note, if the error is a conflict with another transaction, and says whether it is one. */
  met(error: unknown, commands: readonly Command[]): boolean {
    const conflict = conflictIn(error)
    if (conflict === null) return false
    if (conflict === this.#last?.conflict) return true
    const now = performance.now()
    this.#last = { conflict, at: now }
    const wanted = wantedBy(conflict)
    this.#log.note(conflict, wanted.table, commands)
    this.#stalls.gaveWay(conflict, wanted.table, commands)
    this.#try.gaveWay = true
    if (this.isWaiting) this.#missed(this.#endWait())
    if (this.#wants.size + commands.length > keysMax) this.#wants.clear()
    const isAlone = commands.every(({ entry }) => entry.key === commands[0]?.entry.key)
    const { table, rows } = wanted
    const first = table === null || rows === null ? null : { ...wanted, table, rows }
    const atCommit = isLockedAtCommit(conflict)
    for (const { entry } of commands) {
      const had = this.#try.served.get(entry.key)
      // It has had its rows. What it misses now is behind a trigger or a foreign key, or a second row with a line of its own.
      const wasNotEnough = this.#try.hadTurn && had?.first != null && had.inHandlerOf === null && (isAlone || had.first.table === table)
      const inHandlerOf = wasNotEnough || first === null ? entry.command : null
      const want = atCommit
        ? { first: null, inHandlerOf: null, ...had, atCommit }
        : { first: wasNotEnough ? had.first : first, inHandlerOf, atCommit: had?.atCommit === true }
      this.#wants.set(entry.key, this.#try.putOff.get(entry.key) ?? want)
    }
    return true
  }

  /** Whether a try that has given way so many times is repeated as it is. If not, it is too wide, or must wait. */
  triesAgain(conflicts: number): boolean {
    if (conflicts > turnsMax) return false
    this.#goesOn = this.#try.hadTurn
    if (this.#goesOn || this.#isResting) return this.#goesOn
    return this.#try.hasWaited || this.mayTakeTurn || performance.now() >= this.#restUntil.blind
  }

  /** Before a batch is split: each half finds out which rows it needs itself. */
  drop(commands: readonly Command[]): void {
    for (const { entry } of commands) this.#wants.delete(entry.key)
  }

  #noteKeys(commands: readonly Command[]): void {
    const other = commands.find(({ entry }) => entry.key !== this.#keys.last)
    if (other === undefined) return
    if (this.#keys.last !== '') this.#keys.changedAt = performance.now()
    this.#keys.last = other.entry.key
  }

  #takeWants(commands: readonly Command[]): Map<string, Want> {
    const taken = new Map<string, Want>()
    const now = performance.now()
    for (const { entry } of commands) {
      const want = this.#wants.get(entry.key)
      if (want !== undefined) taken.set(entry.key, now < this.#restUntil.blind ? { ...want, inHandlerOf: null, atCommit: false } : want)
      this.#wants.delete(entry.key)
    }
    return taken
  }

  /** Waits for the rows of the table that most keys want. Those of a second table it would wait for with rows in hand. */
  async #lockFirst(batch: Batch, commands: readonly Command[]): Promise<void> {
    const wanting = commands.flatMap((command) => {
      const first = this.#try.served.get(command.entry.key)?.first
      return first == null ? [] : [{ command, ...first, place: `${first.database} ${first.table}` }]
    })
    const counts = new Map<string, number>()
    for (const { place } of wanting) counts.set(place, (counts.get(place) ?? 0) + 1)
    const [most] = [...counts].sort((a, b) => b[1] - a[1])[0] ?? []
    const chosen = wanting.filter(({ place }) => place === most)
    for (const { command, place } of wanting) if (place !== most) this.#try.served.delete(command.entry.key)
    const [one] = chosen
    if (one === undefined) return
    const theirs = chosen.map(({ command }) => command)
    try {
      const handle = databasesIn(one.command.definition?.options).find(({ name }) => name === one.database)
      const rows = new Set(chosen.map(({ rows }) => rows))
      const all = accessTo(batch.database(one.database), handle?.engine, one.table, rows)
      const ms = await this.#waitMsFor(all, one.command.entry.acceptedAt)
      if (ms === null) return
      await this.#wait(batch, ms)
      const until = performance.now() + ms
      for (const access of all) {
        await access.lock()
        if (performance.now() > until) break
      }
      this.#try.hadTurn = true
    } catch (error) {
      if (this.met(error, theirs) || isOfStorage(error) || isClosed(error)) throw error
      // The statement is not the app's, so no command answers for it. Their handlers wait next time.
      throw new HeadraceError('row-locked', `The rows of '${one.table}' could not be locked in advance.`, {
        details: { database: one.database, lockedTable: one.table },
        cause: error,
      })
    }
  }

  /** Null: no turn is taken. A look from before `since` tells nothing: batches may have changed the rows themselves. */
  async #waitMsFor(all: readonly Access[], since: number): Promise<number | null> {
    const at = Date.now()
    const rows = (await Promise.all(all.map((access) => access.look()))).flat()
    const haveChanged = rows.every(([name, digest]) => {
      const seen = this.#seen.get(name)
      return seen !== undefined && seen.at >= since && seen.digest !== digest
    })
    if (this.#seen.size + rows.length > keysMax) this.#seen.clear()
    for (const [name, digest] of rows.slice(0, keysMax)) this.#seen.set(name, { digest, at })
    if (rows.length > 0 && haveChanged) return rows.length === 1 ? movingMs.one : movingMs.several
    return performance.now() < this.#restUntil.blind ? null : turnMs
  }

  #waitInPlace(batch: Batch, timeoutMs = this.#handlerTimeoutMs): Promise<void> {
    return this.#wait(batch, this.#misses.all < missesMin ? turnMs : Math.max(turnMs, Math.min(timeoutMs, movingMs.several)))
  }

  async #wait(batch: Batch, ms: number): Promise<void> {
    await batch.waitForRows?.(ms)
    this.#try.isPatient = true
    this.#try.hasWaited = true
    this.#try.waitingSince = performance.now()
  }

  async #giveWay(batch: Batch): Promise<void> {
    this.#endWait()
    this.#try.isPatient = false
    await batch.waitForRows?.(giveWayMs)
  }

  /** Ends the wait under way, if any, with the rest that it brings. Gives its milliseconds. */
  #endWait(): number {
    const { waitingSince, served } = this.#try
    if (waitingSince === null) return 0
    this.#try.waitingSince = null
    const now = performance.now()
    // The process may have stood still meanwhile.
    const waitedMs = Math.min(now - waitingSince, movingMs.one)
    const owedMs = Math.max(0, waitedMs - Math.min(served.size * freeMs.perKey, freeMs.max))
    this.#restUntil.all = (this.#isResting ? this.#restUntil.all : now) + owedMs * restTimes
    return waitedMs
  }

  #missed(waitedMs: number): void {
    const times = Math.min(restTimes * 2 ** this.#misses.inRow, restTimesMax)
    this.#restUntil.blind = performance.now() + Math.min(Math.max(waitedMs, giveWayMs), movingMs.several) * times
    this.#misses.inRow += 1
    this.#misses.all += 1
  }

  #forget(): void {
    this.#last = null
    this.#wants.clear()
    this.#seen.clear()
    this.#misses = { inRow: 0, all: 0 }
  }
}
