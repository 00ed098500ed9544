/**
 * Detects and logs that a database server other than home has lost batches, for example after a failover to a lagging
 * replica. Also logs that home has lost batches that the server still has.
 *
 * Each batch records itself twice: with a *note* in home, and with a *commit marker* on the server. A *watermark* on
 * the server says that every batch up to a number is present or was reported as lost (batch-notes.ts). Only this
 * file deletes commit markers, and only in exchange for a watermark that covers them. So even if the server reverts to
 * an earlier state, a loss can be detected: a batch with a note is lost if the server has neither its commit marker nor
 * a watermark that covers it. All of these rows are on disk, so any process can compare them at any time.
 *
 * Invariants:
 * - A watermark is written only if the server still has the rows that the comparison read.
 * - A loss is logged before a watermark covers it. After a kill, the loss may be logged twice, but is never missed.
 * - Home retains the note of the watermark's batch, all later notes, and the notes whose commit markers still exist.
 * - A batch that may still commit is never reported as lost. A read-only server causes no report either, because it may
 *   still catch up.
 */
import type { Decision, DecisionLog, Participant } from '../../databases/participant-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { gidPrefix, parseGid } from '../../components/transaction/coordinator/global-transaction-id.ts'
import { BatchNotes, compareBatches, type NotedBatch, pageMax } from './batch-notes.ts'
import { reportLostBatches } from '../lost-batch-warning.ts'

/** Deleting commit markers also triggers a comparison. */
const compareEveryMs = 5_000

export interface LossDetectorDependencies {
  readonly app: string
  readonly deployment: string
  readonly epoch: number
  readonly home: DecisionLog
  /** The name by which operators know home. */
  readonly homeName: string
}

type Server = Participant & Required<Pick<Participant, 'marked' | 'exchange'>>

/** The result of comparing one page of notes with the server. Each list starts with the oldest batch. */
interface Comparison {
  readonly marked: ReadonlySet<string>
  /** Only the last watermark is valid. There are several only if an update was interrupted. */
  readonly watermarks: readonly NotedBatch[]
  /** The batches after the watermark: `present` lists those with a commit marker, and `lost` those without. */
  readonly present: readonly NotedBatch[]
  readonly lost: readonly NotedBatch[]
  /** The first batch that is prepared on the database server but not yet committed there, and all later batches. */
  readonly open: readonly NotedBatch[]
}

export class ServerLossDetector {
  readonly #dependencies: LossDetectorDependencies
  readonly #server: Server
  readonly #forgetUnguarded: Participant['forget']
  readonly #notes: BatchNotes
  readonly #watermarks: BatchNotes
  readonly #compareLock = new Semaphore(1)
  /** False until `start` has succeeded. Before that, another owner may still be using the database server. */
  #isOwned = false
  /** The last message about lost batches, so that it is not repeated. Cleared once a watermark covers them. */
  #lastMessage = ''

  private constructor(server: Server, dependencies: LossDetectorDependencies) {
    this.#dependencies = dependencies
    this.#server = server
    this.#forgetUnguarded = server.forget.bind(server)
    this.#notes = new BatchNotes('note', dependencies.deployment, server.name)
    this.#watermarks = new BatchNotes('watermark', dependencies.deployment, server.name)
  }

  /**
   * Wraps the participant's `forget`, so that every deletion of commit markers goes through the detector. Returns null
   * if the engine does not support the detection.
   */
  static guard(participant: Participant, dependencies: LossDetectorDependencies): ServerLossDetector | null {
    if (participant.marked === undefined || participant.exchange === undefined) return null
    const detector = new ServerLossDetector(participant as Server, dependencies)
    participant.forget = (gids) => (detector.#isOwned ? detector.#compare(gids) : Promise.reject(detector.#notComparedError()))
    return detector
  }

  /** Compares now and periodically. Call it after the takeover and before the first batch. It can be repeated if it throws. */
  async start(lifetime: Lifetime): Promise<void> {
    await this.#compare([])
    await this.#reportHomeLoss()
    this.#isOwned = true
    // Errors are ignored here, because other code reports an unavailable server.
    const compare = (): Promise<void> => this.#compare('orphans').catch(() => {})
    lifetime.after(0, 'idle', compare)
    lifetime.every(compareEveryMs, 'idle', compare)
  }

  /** Home must commit this note with its batch. */
  noteOf({ gid, decidedAt, participants }: Decision, batch: number): Decision {
    const others = participants.filter((name) => name !== this.#server.name)
    return this.#notes.rowOf({ batch, at: decidedAt, gid, epoch: this.#dependencies.epoch, others })
  }

  /** Logs the lost batches, advances the watermark, and deletes these markers. Throws if they cannot be deleted yet. */
  async #compare(wanted: readonly string[] | 'orphans'): Promise<void> {
    const { home } = this.#dependencies
    await this.#compareLock.acquire()
    try {
      for (let isLast = false; !isLast;) {
        const notes = await this.#notes.readFrom(home)
        isLast = notes.length < pageMax
        const found = await this.#find(notes)
        this.#reportServerLoss(found)
        const gids = new Set(wanted === 'orphans' ? await this.#orphans(found) : isLast ? wanted : [])
        const mustWait = found.open.some(({ gid }) => !isLast || gids.has(gid))
        if (mustWait) gids.clear()
        await this.#advanceWatermark(found, gids)
        const covered = notes.slice(0, notes.length - found.open.length).slice(0, -1)
        // A note is normally retained while its marker exists. But if there are more notes than one read returns,
        // delete them even if their markers cannot be deleted. The abandoned markers only take up space.
        const done = covered.filter(({ gid }) => !isLast || gids.has(gid) || !found.marked.has(gid))
        if (done.length > 0) await home.forget(done.map((note) => this.#notes.nameOf(note)))
        if (mustWait) throw this.#notComparedError()
      }
    } finally {
      this.#compareLock.release()
    }
  }

  /**
   * Returns the commit markers that have no decision in home. Recovery cannot find these markers, because it finds a
   * marker through its decision, and decisions are deleted before their markers.
   */
  async #orphans({ marked }: Comparison): Promise<string[]> {
    const orphans: string[] = []
    for (const gid of marked) if ((await this.#dependencies.home.decision(gid)) === null) orphans.push(gid)
    return orphans
  }

  async #find(notes: readonly NotedBatch[]): Promise<Comparison> {
    const first = await this.#read(notes, new Set())
    const last = first.lost.at(-1)
    if (last === undefined) return first
    // Check that the server is writable. This call deletes nothing, but a read-only server refuses it.
    await this.#forgetUnguarded(['none'])
    const prepared = await this.#server.prepared(gidPrefix(this.#dependencies.deployment))
    // MariaDB may omit a branch from its list of prepared branches, so query the newest batch by its id. Only the newest batch
    // can be between prepare and commit.
    prepared.push(...(await this.#server.prepared(last.gid)))
    const second = await this.#read(notes, new Set(prepared.map(({ gid }) => gid)))
    // Different watermarks mean that the two reads may have reached different servers.
    if (second.watermarks.at(-1)?.gid !== first.watermarks.at(-1)?.gid) throw this.#notComparedError()
    return second
  }

  /**
   * On the server, a batch is first prepared, then has a commit marker, and is finally covered by a watermark. The
   * three states are queried in the same order, so a batch that advances meanwhile cannot be missed.
   */
  async #read(notes: readonly NotedBatch[], prepared: ReadonlySet<string>): Promise<Comparison> {
    const marked = new Set(await this.#server.marked(notes.map(({ gid }) => gid)))
    const watermarks = (await this.#watermarks.readFrom(this.#server)).sort(compareBatches)
    const above = notes.filter((note) => watermarks.every((watermark) => compareBatches(watermark, note) < 0))
    const firstOpen = above.findIndex(({ gid }) => prepared.has(gid) && !marked.has(gid))
    const open = firstOpen < 0 ? [] : above.splice(firstOpen)
    return {
      marked,
      watermarks,
      present: above.filter(({ gid }) => marked.has(gid)),
      lost: above.filter(({ gid }) => !marked.has(gid)),
      open,
    }
  }

  /** Advances the watermark past the finished batches, and deletes the commit markers in `gids`. */
  async #advanceWatermark({ watermarks, present, lost }: Comparison, gids: ReadonlySet<string>): Promise<void> {
    const nameOf = (watermark: NotedBatch): string => this.#watermarks.nameOf(watermark)
    const next = [...present, ...lost].sort(compareBatches).at(-1)
    const old = next === undefined ? watermarks.slice(0, -1) : watermarks
    const needs = [...watermarks.map(nameOf), ...present.map(({ gid }) => gid)]
    const adds = next === undefined ? null : this.#watermarks.rowOf(next)
    const drops = [...gids, ...old.map(nameOf)]
    if ((adds !== null || drops.length > 0) && !(await this.#server.exchange({ needs, adds, drops }))) throw this.#notComparedError()
    this.#lastMessage = ''
  }

  #reportServerLoss({ watermarks, present, lost }: Comparison): void {
    const [first, last] = [lost[0], lost.at(-1)]
    if (first === undefined || last === undefined) return
    const before = [...watermarks, ...present].findLast(({ batch }) => batch < first.batch)
    const ahead = [...new Set([this.#dependencies.homeName, ...lost.flatMap(({ others = [] }) => others)])]
    const why =
      'the database was restored, or a standby that was behind took over. Home records the commands of these batches as committed, so resending them changes nothing.'
    this.#reportLoss(before, last, ahead, (range) => `Database '${this.#server.name}' has lost its part of batches ${range}: ${why}`)
  }

  /**
   * Logs that home has lost batches that the server still has, as shown by its watermark or by its latest commit
   * markers. These rows stay unchanged until the next batch, because an operator may still restore the correct home.
   */
  async #reportHomeLoss(): Promise<void> {
    const { name } = this.#server
    // Read the server first. Home then has a note of each batch that was read, or of a later one, even if a newer owner is writing.
    const watermark = (await this.#watermarks.readFrom(this.#server)).sort(compareBatches).at(-1)
    const markers = (await this.#server.markers?.(gidPrefix(this.#dependencies.deployment), pageMax)) ?? []
    const newest = (await this.#notes.readFrom(this.#dependencies.home)).at(-1)
    const known = [watermark, newest]
      .filter((each) => each !== undefined)
      .sort(compareBatches)
      .at(-1)
    if (known === undefined) return
    // A marker does not record its batch number, so the markers give only a lower bound for the last lost batch.
    const later = markers.filter((gid) => isLaterGid(gid, known.gid)).length
    if (later === 0 && newest !== undefined && compareBatches(known, newest) === 0) return
    const last = later === 0 ? known : { ...known, batch: known.batch + later, at: Date.now() }
    const before = newest !== undefined && newest.batch < last.batch ? newest : undefined
    const why = `home was restored, or a standby that was behind took over, and is older than database '${name}'. If the commands of these batches are resent, they are applied again, although that database already has their rows.`
    this.#reportLoss(before, last, [name], (range) => `Home has lost batches ${range}, and any later ones: ${why}`)
  }

  #reportLoss(before: NotedBatch | undefined, last: NotedBatch, ahead: readonly string[], sentence: (range: string) => string): void {
    const lostFrom = before === undefined ? null : before.batch + 1
    const lostAfter = before === undefined ? null : new Date(before.at).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const range =
      before === undefined
        ? `up to ${last.batch}, committed until ${lostUntil}`
        : `${lostFrom} to ${last.batch}, committed between ${lostAfter} and ${lostUntil}`
    const message = `${sentence(range)} Ahead: ${ahead.map((name) => `'${name}'`).join(', ')}. Compare the databases, and repair the rows.`
    if (message === this.#lastMessage) return
    this.#lastMessage = message
    const details = { database: this.#server.name, lostFrom, lostTo: last.batch, lostAfter, lostUntil, ahead }
    reportLostBatches(this.#dependencies.app, message, details)
  }

  #notComparedError(): HeadraceError {
    return new HeadraceError('engine-unavailable', `It is not known yet whether database '${this.#server.name}' has every batch.`)
  }
}

/** Returns true if the first transaction began after the second. Both are batches of one app. */
function isLaterGid(gid: string, other: string): boolean {
  const [a, b] = [parseGid(gid), parseGid(other)]
  if (a === null || b === null) return false
  return a.incarnation === b.incarnation ? a.number > b.number : (a.epoch ?? 0) > (b.epoch ?? 0)
}

/**
 * Keeps a participant from deleting the commit marker of a batch while home still records that the batch wrote to this
 * participant. Without the marker, the next start would report the batch as lost. This function is for programs that
 * write to home while no owner is running.
 */
export function protectNotedMarkers(participant: Participant, deployment: string, home: DecisionLog): void {
  const forget = participant.forget.bind(participant)
  participant.forget = async (gids) => {
    const notes = await new BatchNotes('note', deployment, participant.name).readFrom(home)
    await forget(gids.filter((gid) => !notes.some((note) => note.gid === gid)))
  }
}
