/**
 * Home in the PostgreSQL database of the app: Headrace's tables stand beside the
 * user's, so that one transaction makes a batch true, and the node keeps nothing.
 *
 *   begin    BEGIN, the lock that names the epoch, and those ids of the batch that may be known (outcomes.ts): one message
 *   commit   outcomes, commands, events, the fence (fenced-writer.ts) and COMMIT: one message
 */
import type { Row } from '../../databases/contract.ts'
import type { PostgresBranch } from '../../databases/postgres/branch.ts'
import { holdEpoch } from '../../databases/postgres/epoch-locks.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { crashPoint } from '../../std/crash-point.ts'
import { detach } from '../../std/async/detach.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { Permits } from '../../std/async/semaphore.ts'
import { within } from '../../std/async/timeout.ts'
import type { DeadItem } from '../../queue/outbox/feed-contract.ts'
import {
  type Batch,
  type BlockedKey,
  type DeadLetter,
  type Entry,
  type HeldCleanUp,
  type Home,
  type HomeCounts,
  type HomeOptions,
  type KnownId,
  type LetterPage,
  noCounts,
  type ParkedPage,
  type QueuedEvent,
  type Redriven,
  type StoredOutcome,
} from '../contract.ts'
import { planRedrive, sortOut } from '../stored-commands.ts'
import { answers, homeClosed, orAway, orBusy, readPatiently, rowWaitMs, unlessClosed } from '../batch-failures.ts'
import { closeSoon } from '../servers/recovery.ts'
import { PostgresBatch } from './batch.ts'
import { Changes, type WriteTurns } from './commit-changes.ts'
import { Expiry } from './expiry.ts'
import { type Hold, readWhole } from './fenced-writer.ts'
import { writePages } from './id-pages.ts'
import { holdTable } from './outcome-statements.ts'
import { type Ask, outcomesOf, PostgresOutcomes } from './outcomes.ts'
import { locatorReader } from './load-fingerprints.ts'
import * as sql from './statements.ts'
import { countOf } from './table-rotation.ts'

/** How often the owner looks for a segment that lacks its pages of ids, in milliseconds. */
const pagesEveryMs = 1_000

/** What the start found (start.ts). */
export interface Found {
  readonly participant: PostgresParticipant
  readonly identity: string
  readonly lock: number
  readonly hold: Hold
  readonly interrupted: boolean
  readonly tried: Entry | null
}

export class PostgresHome implements Home {
  readonly firstPosition: number
  readonly redone = 0
  readonly shared = true
  readonly interrupted: boolean
  readonly tried: Entry | null
  readonly #participant: PostgresParticipant
  readonly #names: ReadonlySet<string>
  readonly #statementTimeoutMs: number
  readonly #lock: number
  readonly #hold: Hold
  readonly #turn = new Permits(1)
  readonly #life = new Lifetime(homeClosed)
  readonly #outcomes: PostgresOutcomes
  readonly #expiry: Expiry
  readonly #ask: Ask = (parts) => this.#read(...parts)
  #batch: Batch | null = null

  constructor({ participant, identity, lock, hold, interrupted, tried }: Found, options: HomeOptions) {
    const { app, databases, outcomeRetentionMs: retentionMs, statementTimeoutMs } = options
    this.firstPosition = hold.now.position + 1
    this.interrupted = interrupted
    this.tried = tried
    this.#participant = participant
    this.#names = new Set(databases.map(({ name }) => name))
    this.#statementTimeoutMs = statementTimeoutMs
    this.#lock = lock
    this.#hold = hold
    this.#outcomes = new PostgresOutcomes(identity, hold.now.turns)
    const [life, outcomes] = [this.#life, this.#outcomes]
    const write: WriteTurns = (make) => this.#write(async (changes) => ({ result: undefined, turns: await make(changes) }))
    this.#expiry = new Expiry({ app, participant, hold, outcomes, retentionMs, read: this.#ask, write })
    const source = { app, identity, participant, hold, life }
    detach(this.#whileItWorks(outcomes.load(locatorReader(source), () => life.during(new Promise(setImmediate)))))
    life.every(pagesEveryMs, 'idle', () => this.#whileItWorks(writePages({ ...source, outcomes, write })))
  }

  /** Work beside the batches ends with home. */
  async #whileItWorks(work: Promise<void>): Promise<void> {
    try {
      await work
    } catch (error) {
      if (!this.#life.isOver && !this.#hold.hasFailed) throw error
    }
  }

  /** The last one that is known to be committed. */
  get batch(): number {
    return this.#hold.now.batch
  }

  /** Returns what closes the connections that wait, and have heard nothing from now until then. */
  doubt(): () => void {
    return this.#participant.doubt()
  }

  async append(entries: readonly Entry[]): Promise<KnownId[]> {
    const position = entries.reduce((highest, entry) => Math.max(highest, entry.position), 0)
    const known = await this.#write(async (changes) => {
      const ids = entries.map(({ id }) => id)
      const outcomes = await this.#outcomes.find(ids, this.#ask)
      const [waiting] = await this.#read(sql.knownAmong(ids))
      const known = sql.knownIn(waiting)
      const sorted = sortOut(entries, { decided: (id) => outcomes.get(id), waiting: (id) => known.get(id) })
      changes.keep(sorted.fresh.filter(({ suspect }) => !suspect))
      changes.park(sorted.fresh.filter(({ suspect }) => suspect))
      crashPoint('append.before-commit')
      return { result: sorted.known, position }
    })
    crashPoint('append.after-commit')
    return known
  }

  async read({ after, limit, bytesMax }: Parameters<Home['read']>[0]): Promise<Entry[]> {
    const [rows] = await this.#read(sql.waitingPast(after, limit, bytesMax))
    return sql.entriesIn(rows)
  }

  async parked(page: ParkedPage): Promise<Entry[]> {
    const [rows] = await this.#read(sql.parkedOf(page))
    return sql.entriesIn(rows)
  }

  suspect(positions: readonly number[]): Promise<void> {
    return this.#change(positions, (entry) => ({ ...entry, suspect: true }))
  }

  trying(position: number): Promise<void> {
    return this.#change([position], (entry) => ({ ...entry, attempts: entry.attempts + 1 }), { tried: position })
  }

  excuse(position: number): Promise<void> {
    return this.#change([position], (entry) => ({ ...entry, attempts: Math.max(0, entry.attempts - 1), kills: entry.kills + 1 }), {
      tried: null,
    })
  }

  async begin(_databases: readonly string[], ids: readonly string[], mayDefer = false): Promise<Batch> {
    this.#life.check()
    await this.#turn.take()
    let branch: PostgresBranch | null = null
    try {
      this.#hold.mustWork()
      branch = await this.#hold.begin(rowWaitMs)
      const mine = branch
      const known = await this.#lookUp(branch, ids, mayDefer)
      this.#life.check()
      this.#batch = new PostgresBatch({
        participant: this.#participant,
        names: this.#names,
        branch,
        ...known,
        commit: async (record) => {
          const changes = new Changes(this.#hold.counts)
          const { parts, turns } = this.#outcomes.insert(this.#hold.now.turns, record.outcomes, this.#hold.openMs)
          changes.add(...parts)
          changes.record(record)
          if (record.stale.length > 0) changes.add(sql.insertStale(this.#hold.now.batch + 1, record.stale))
          crashPoint('commit.before-decision')
          await this.#hold.commit(mine, changes, { position: record.position, tried: null, turns })
          crashPoint('commit.after-decision')
          return { version: this.#hold.now.batch, shown: null }
        },
        ended: () => {
          this.#batch = null
          this.#turn.give()
        },
      })
      return this.#batch
    } catch (error) {
      await branch?.abort()
      this.#turn.give()
      throw orBusy(error)
    }
  }

  /** The first message of a batch, and further ones where that cannot ask for all outcomes. */
  async #lookUp(branch: PostgresBranch, ids: readonly string[], mayDefer: boolean): Promise<Pick<Batch, 'outcomes' | 'waiting'>> {
    const { now, counts } = this.#hold
    const ahead = [holdEpoch(this.#lock, now.epoch), holdTable(now.turns.current), ...(counts.waiting > 0 ? [sql.knownAmong(ids)] : [])]
    let waiting: readonly Row[] = []
    const ask: Ask = async (parts) => {
      const first = ahead.splice(0)
      const answers = (await branch.ask([...first, ...parts])).map(({ rows }) => rows)
      if (first.length > 2) waiting = answers[2] ?? []
      return answers.slice(first.length)
    }
    const outcomes = await this.#outcomes.find(ids, ask)
    if (mayDefer && ahead.length === 2) branch.askLater(ahead)
    else if (ahead.length > 0) await ask([])
    return { outcomes, waiting: new Map([...sql.knownIn(waiting)].map(([id, { position: _, ...known }]) => [id, known])) }
  }

  async outcomes(ids: readonly string[]): Promise<Map<string, StoredOutcome>> {
    this.#hold.mustWork()
    return this.#outcomes.find(ids, this.#ask)
  }

  async waitingAmong(ids: readonly string[]): Promise<Map<string, KnownId>> {
    this.#hold.mustWork()
    if (this.#hold.counts.waiting === 0) return new Map()
    const [rows] = await this.#read(sql.knownAmong(ids))
    return new Map([...sql.knownIn(rows)].map(([id, { position: _, ...known }]) => [id, known]))
  }

  async counts(): Promise<HomeCounts> {
    this.#hold.mustWork()
    const { lastEvent: _, ...kept } = this.#hold.counts
    const counts = { ...noCounts, ...kept, outcomes: countOf(this.#hold.now.turns) }
    if (counts.waiting === 0) return counts
    const [first] = await this.#read(sql.oldest())
    return { ...counts, oldestAcceptedAt: sql.entriesIn(first)[0]?.acceptedAt ?? null }
  }

  async positions(): Promise<string | null> {
    const [[row]] = await this.#read(sql.positions())
    return (row?.['positions'] ?? null) as string | null
  }

  blockedKeys(): Promise<BlockedKey[]> {
    return readPatiently(async () => {
      this.#hold.mustWork()
      return this.#hold.counts.blockedKeys === 0 ? [] : sql.blockedIn(await readWhole(this.#participant, sql.blockedKeys()))
    })
  }

  async deadLetters({ after, limit, bytesMax }: LetterPage): Promise<DeadLetter[]> {
    const [rows] = await this.#read(sql.letters(after, limit, bytesMax))
    return sql.lettersIn(rows)
  }

  async letterBytes(positions: readonly number[]): Promise<Map<number, number>> {
    const [rows] = await this.#read(sql.letterBytes(positions))
    return new Map(rows.map(({ position, bytes }) => [Number(position), Number(bytes)]))
  }

  async deadLetter(position: number): Promise<DeadLetter | null> {
    const [rows] = await this.#read(sql.letterAt(position))
    return sql.lettersIn(rows)[0] ?? null
  }

  redrive(positions: readonly number[], wanted: (letter: DeadLetter) => boolean = () => true): Promise<Redriven[]> {
    return this.#write(async (changes) => {
      const letters = sql.lettersIn((await this.#read(sql.lettersAt(positions)))[0]).filter(wanted)
      if (letters.length === 0) return { result: [] }
      const ids = letters.map(({ id }) => id)
      const keys = letters.map(({ key }) => key)
      const leaving = letters.map(({ position }) => position)
      const hits = await this.#outcomes.hits(ids, this.#ask)
      const [waiting, blocking] = await this.#read(sql.knownAmong(ids), sql.blockingLetters(keys, leaving))
      const known = sql.knownIn(waiting)
      const { ends, parked, goOn } = planRedrive(letters, {
        outcomes: outcomesOf(hits),
        waits: (id) => known.has(id),
        blocking: sql.blockingIn(blocking),
      })
      const again = new Set(parked.map(({ id }) => id))
      changes.add(...this.#outcomes.forget(hits.filter(({ outcome }) => again.has(outcome.id))))
      changes.raise(leaving)
      changes.park(parked)
      changes.goOn(goOn)
      if (parked.length < letters.length) changes.freeKeys(goOn)
      return { result: ends }
    })
  }

  drop(position: number): Promise<{ readonly key: string; readonly blocked: boolean } | null> {
    return this.#write(async (changes) => {
      const letter = await this.deadLetter(position)
      return { result: letter === null ? null : { key: letter.key, blocked: await this.#drop(changes, letter) } }
    })
  }

  /** Returns whether the key was blocked by the letter alone, and goes on. */
  async #drop(changes: Changes, { position, key, blocks }: DeadLetter): Promise<boolean> {
    changes.raise([position])
    if (!blocks || (await this.#read(sql.blockingLetters([key], [position])))[0].length > 0) return false
    changes.goOn([key])
    changes.freeKeys([key])
    return true
  }

  async events(limit: number, after = 0): Promise<QueuedEvent[]> {
    this.#hold.mustWork()
    if (this.#hold.counts.events + this.#hold.counts.deadEvents === 0) return []
    const [rows] = await this.#read(sql.firstEvents(limit, after))
    return sql.eventsIn(rows)
  }

  async passEvents(topics: readonly string[], after: number, spanMax: number): Promise<number> {
    const last = Math.min(after + spanMax, this.#hold.counts.lastEvent)
    const [[other]] = await this.#read(sql.otherEvent(topics, after, last))
    return Math.max(after, other === undefined ? last : Number(other['n']) - 1)
  }

  forgetEvents(numbers: readonly number[]): Promise<void> {
    return this.#write(async (changes) => {
      changes.forgetEvents(numbers)
      return { result: undefined }
    })
  }

  markEvents(events: readonly QueuedEvent[]): Promise<number> {
    return this.#write(async (changes) => {
      const marked = sql.markable(events, (await this.#read(sql.eventsAt(events.map(({ n }) => n))))[0])
      changes.markEvents(marked)
      return { result: marked.length }
    })
  }

  async deadEvents({ after, limit }: { readonly after: number; readonly limit: number }): Promise<DeadItem[]> {
    this.#hold.mustWork()
    if (this.#hold.counts.deadEvents === 0) return []
    const [rows] = await this.#read(sql.deadEvents(after, limit))
    return sql.deadEventsIn(rows)
  }

  dropEvent(n: number): Promise<boolean> {
    return this.#write(async (changes) => {
      const [rows] = await this.#read(sql.eventsAt([n]))
      const isDead = rows[0]?.['dead'] === true
      if (isDead) changes.dropEvent(n)
      return { result: isDead }
    })
  }

  probe(): Promise<void> {
    return this.#write(async () => ({ result: undefined }))
  }

  answers(): Promise<boolean> {
    return answers(this.#participant)
  }

  async isOwned(): Promise<boolean> {
    const results = await this.#participant.ask([sql.ownedBy(this.#hold.now.owner)]).catch(() => [])
    return results[0]?.rows.length === 1
  }

  checkRoom(): Promise<void> {
    return this.#participant.checkRoom()
  }

  prune(): Promise<number> {
    return unlessClosed(this.#expiry.step())
  }

  heldCleanUp(): HeldCleanUp | null {
    return this.#expiry.held
  }

  close(successor?: string): Promise<void> {
    return this.#life.close(async () => {
      try {
        await within(this.#leave(successor), this.#statementTimeoutMs)
      } catch (error) {
        // Home has everything that was answered, and the next start goes on from there.
        if (!HeadraceError.is(error)) throw error
      } finally {
        this.#hold.fail(homeClosed())
        await closeSoon(this.#participant)
      }
    })
  }

  async #leave(successor: string | undefined): Promise<void> {
    await this.#batch?.abort()
    // Whoever writes now has callers that must hear what became of it.
    await this.#commit(async (changes) => {
      if (successor !== undefined) changes.add(sql.nameSuccessor(successor))
      crashPoint('leave.before-commit')
      return { result: undefined, closed: true }
    })
    crashPoint('leave.after-commit')
  }

  /** Reads what is committed. A server that is away for a moment is waited for: whoever asks for an outcome would rather wait. */
  #read(...parts: Parameters<PostgresParticipant['ask']>[0]): Promise<Rows> {
    return readPatiently(async () => {
      this.#hold.mustWork()
      return (await this.#participant.ask(parts)).map(({ rows }) => rows) as unknown as Rows
    })
  }

  /** Commands as they are from now on: parked, with another count. */
  #change(positions: readonly number[], changed: (entry: Entry) => Entry, held: Partial<sql.HomeRow> = {}): Promise<void> {
    return this.#write(async (changes) => {
      const [rows] = await this.#read(sql.commandsAt(positions))
      changes.take(positions)
      changes.park(sql.entriesIn(rows).map(changed))
      return { result: undefined, ...held }
    })
  }

  /** One commit of its own. `make` may read: nobody else writes to home. None follows the commit that leaves home. */
  async #write<T>(make: Make<T>): Promise<T> {
    this.#life.check()
    return this.#commit(make)
  }

  async #commit<T>(make: Make<T>): Promise<T> {
    await this.#turn.take()
    let branch: PostgresBranch | null = null
    try {
      this.#hold.mustWork()
      const changes = new Changes(this.#hold.counts)
      // After a power cut in the middle of the message, the server waits for the rest with rows locked: the next owner must find it.
      changes.add(holdEpoch(this.#lock, this.#hold.now.epoch))
      const { result, ...held } = await make(changes)
      branch = await this.#hold.begin()
      await this.#hold.commit(branch, changes, held)
      return result
    } catch (error) {
      await branch?.abort()
      throw orAway(error)
    } finally {
      this.#turn.give()
    }
  }
}

type Make<T> = (changes: Changes) => Promise<{ readonly result: T } & Partial<sql.HomeRow>>
type Rows = readonly [Row[], Row[], Row[]]
