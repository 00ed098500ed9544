/**
 * Finds out that a server beside home has lost batches, as after a failover to a standby
 * that was behind, and names them in the log. (A home on a server: home/postgres/lost-batch-detector.ts.)
 *
 * A batch leaves a note in home and a marker on the server (batch-watermarks.ts). Markers are
 * dropped only here, in exchange for a watermark that covers them. So whatever moment a
 * server goes back to, it has the marker of a batch, or a watermark over it, or has lost it.
 * All of that is on disk: it does not matter which process compares, or when.
 *
 * What must hold:
 * - a watermark is written only on a server that has what was seen before;
 * - a loss is named before a watermark covers it: after a kill it is named twice, not never;
 * - home keeps the note of the batch that the watermark stands at, all later ones, and those whose markers are still there;
 * - nothing is called lost that may still commit, or by a server that takes no writes: that one may catch up.
 */
import type { Decision, DecisionLog, Participant } from '../../databases/participant-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import { gidPrefix } from '../../transaction/coordinator/gid.ts'
import { BatchNotes, compareBatches, type NotedBatch, pageMax } from './batch-watermarks.ts'
import { reportLostBatches } from '../lost-batch-warning.ts'

/** Between two comparisons while no marker is dropped, in milliseconds. */
const compareEveryMs = 5_000

export interface LossDetectorDependencies {
  readonly app: string
  readonly deployment: string
  readonly epoch: number
  readonly home: DecisionLog
}

type Server = Participant & Required<Pick<Participant, 'marked' | 'exchange'>>

/** What a server has of a page of notes. Each list begins with its oldest batch. */
interface Comparison {
  readonly marked: ReadonlySet<string>
  /** The last one counts. There are more when an exchange was cut off. */
  readonly watermarks: readonly NotedBatch[]
  /** Above the watermark, and with or without a marker. */
  readonly present: readonly NotedBatch[]
  readonly lost: readonly NotedBatch[]
  /** A batch that is prepared, and all after it. */
  readonly open: readonly NotedBatch[]
}

export class ServerLossDetector {
  readonly #dependencies: LossDetectorDependencies
  readonly #server: Server
  readonly #forgetUnguarded: Participant['forget']
  readonly #notes: BatchNotes
  readonly #watermarks: BatchNotes
  readonly #compareLock = new Semaphore(1)
  /** Until then the server may belong to another owner. */
  #isOwned = false
  /** The last line of the log, while no watermark covers what it names. */
  #lastMessage = ''

  private constructor(server: Server, dependencies: LossDetectorDependencies) {
    this.#dependencies = dependencies
    this.#server = server
    this.#forgetUnguarded = server.forget.bind(server)
    this.#notes = new BatchNotes('note', dependencies.deployment, server.name)
    this.#watermarks = new BatchNotes('watermark', dependencies.deployment, server.name)
  }

  /** From now on, what the participant is told to forget goes through here. Null when its engine cannot be compared. */
  static guard(participant: Participant, dependencies: LossDetectorDependencies): ServerLossDetector | null {
    if (participant.marked === undefined || participant.exchange === undefined) return null
    const detector = new ServerLossDetector(participant as Server, dependencies)
    participant.forget = (gids) => (detector.#isOwned ? detector.#compare(gids) : Promise.reject(detector.#notComparedError()))
    return detector
  }

  /** After the server was taken over, and before the first batch. May be called again when it has thrown. */
  async start(lifetime: Lifetime): Promise<void> {
    await this.#compare([])
    this.#isOwned = true
    // A server that is away is told of elsewhere.
    const compare = (): Promise<void> => this.#compare('orphans').catch(() => {})
    lifetime.after(0, 'idle', compare)
    lifetime.every(compareEveryMs, 'idle', compare)
  }

  /** For the commit of a batch that has a branch on this server. */
  noteOf({ gid, decidedAt }: Decision, batch: number): Decision {
    return this.#notes.rowOf({ batch, at: decidedAt, gid, epoch: this.#dependencies.epoch })
  }

  /** Names what is lost, moves the watermark, and drops these markers. Throws when they must stay for now. */
  async #compare(wanted: readonly string[] | 'orphans'): Promise<void> {
    const { home } = this.#dependencies
    await this.#compareLock.acquire()
    try {
      for (let isLast = false; !isLast; ) {
        const notes = await this.#notes.readFrom(home)
        isLast = notes.length < pageMax
        const found = await this.#find(notes)
        this.#reportServerLoss(found)
        if (isLast && !this.#isOwned) this.#reportHomeLoss(found, notes.at(-1))
        const gids = new Set(wanted === 'orphans' ? await this.#orphans(found) : isLast ? wanted : [])
        const mustWait = found.open.some(({ gid }) => !isLast || gids.has(gid))
        if (mustWait) gids.clear()
        await this.#advanceWatermark(found, gids)
        const covered = notes.slice(0, notes.length - found.open.length).slice(0, -1)
        // Past one page of notes, markers that cannot be dropped are given up: they only take space.
        const done = covered.filter(({ gid }) => !isLast || gids.has(gid) || !found.marked.has(gid))
        if (done.length > 0) await home.forget(done.map((note) => this.#notes.nameOf(note)))
        if (mustWait) throw this.#notComparedError()
      }
    } finally {
      this.#compareLock.release()
    }
  }

  /** Markers that recovery cannot find: it goes by their decisions, which are dropped first. */
  async #orphans({ marked }: Comparison): Promise<string[]> {
    const orphans: string[] = []
    for (const gid of marked) if ((await this.#dependencies.home.decision(gid)) === null) orphans.push(gid)
    return orphans
  }

  async #find(notes: readonly NotedBatch[]): Promise<Comparison> {
    const first = await this.#read(notes, new Set())
    const last = first.lost.at(-1)
    if (last === undefined) return first
    // It drops nothing, but a server that takes no writes refuses it.
    await this.#forgetUnguarded(['none'])
    const prepared = await this.#server.prepared(gidPrefix(this.#dependencies.deployment))
    // MariaDB may leave a branch off its list. Only the newest batch can be between its phases.
    prepared.push(...(await this.#server.prepared(last.gid)))
    const second = await this.#read(notes, new Set(prepared.map(({ gid }) => gid)))
    // The answers may be those of two servers.
    if (second.watermarks.at(-1)?.gid !== first.watermarks.at(-1)?.gid) throw this.#notComparedError()
    return second
  }

  /** A batch is prepared, then marked, then covered. Asked in this order, it cannot slip through. */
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

  /** Moves the watermark over the batches that have ended, and drops these markers. */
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
    const why =
      'the database was restored, or a standby that was behind took over. Home records the commands of these batches as committed, so resending them changes nothing.'
    this.#reportLoss(before, last, (range) => `Database '${this.#server.name}' has lost its part of batches ${range}: ${why}`)
  }

  /** The watermark stays until the next batch: somebody may put the right home back. */
  #reportHomeLoss({ watermarks }: Comparison, newest: NotedBatch | undefined): void {
    const last = watermarks.at(-1)
    if (last === undefined || (newest !== undefined && compareBatches(last, newest) <= 0)) return
    const before = newest !== undefined && newest.batch < last.batch ? newest : undefined
    const why = `home was restored, and is older than database '${this.#server.name}'. If the commands of these batches are resent, they are applied again, although that database already has their rows.`
    this.#reportLoss(before, last, (range) => `Home has lost batches ${range}, and any later ones: ${why}`)
  }

  #reportLoss(before: NotedBatch | undefined, last: NotedBatch, sentence: (range: string) => string): void {
    const lostFrom = before === undefined ? null : before.batch + 1
    const lostAfter = before === undefined ? null : new Date(before.at).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const range =
      before === undefined
        ? `up to ${last.batch}, committed until ${lostUntil}`
        : `${lostFrom} to ${last.batch}, committed between ${lostAfter} and ${lostUntil}`
    const message = `${sentence(range)} Compare the databases, and repair the rows.`
    if (message === this.#lastMessage) return
    this.#lastMessage = message
    const details = { database: this.#server.name, lostFrom, lostTo: last.batch, lostAfter, lostUntil }
    reportLostBatches(this.#dependencies.app, message, details)
  }

  #notComparedError(): HeadraceError {
    return new HeadraceError('engine-unavailable', `It is not known yet whether database '${this.#server.name}' has every batch.`)
  }
}

/** For a program that writes to home while no owner runs: the markers of noted batches are left to the next start, which would miss them. */
export function protectNotedMarkers(participant: Participant, deployment: string, home: DecisionLog): void {
  const forget = participant.forget.bind(participant)
  participant.forget = async (gids) => {
    const notes = await new BatchNotes('note', deployment, participant.name).readFrom(home)
    await forget(gids.filter((gid) => !notes.some((note) => note.gid === gid)))
  }
}
