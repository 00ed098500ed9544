/**
 * Finds out that a server beside home has lost batches, as after a failover to a standby
 * that was behind, and names them in the log. (A home on a server: postgres/losses.ts.)
 *
 * A batch leaves a note in home and a marker on the server (batch-notes.ts). Markers are
 * dropped only here, in exchange for a watermark that covers them. So whatever moment a
 * server goes back to, it has the marker of a batch, or a watermark over it, or has lost it.
 * All of that is on disk: it does not matter which process compares, or when.
 *
 * What must hold:
 * - a watermark is written only on a server that has what was seen before;
 * - a loss is named before a watermark covers it: after a kill it is named twice, not never;
 * - home keeps the note of the batch that the watermark stands at, and all later ones;
 * - nothing is called lost that may still commit, or by a server that takes no writes: that one may catch up.
 */
import type { Decision, DecisionLog, Participant } from '../databases/participant-contract.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Lifetime } from '../std/lifetime.ts'
import { Mutex } from '../std/mutex.ts'
import { gidPrefix } from '../transaction/gid.ts'
import { BatchNotes, type NotedBatch, pageMax } from './batch-notes.ts'

/** Between two comparisons while no marker is dropped, in milliseconds. */
const compareEveryMs = 5_000

export interface ServerLossesParts {
  readonly app: string
  readonly deployment: string
  readonly epoch: number
  readonly home: DecisionLog
}

type Server = Participant & Required<Pick<Participant, 'marked' | 'exchange'>>

/** What a server has of a page of notes. Each list begins with its lowest batch. */
interface Found {
  /** The last one counts. There are more when an exchange was cut off. */
  readonly watermarks: readonly NotedBatch[]
  /** Above the watermark, and with or without a marker. */
  readonly kept: readonly NotedBatch[]
  readonly lost: readonly NotedBatch[]
  /** A batch that is prepared, and all after it. */
  readonly open: readonly NotedBatch[]
}

export class ServerLosses {
  readonly #parts: ServerLossesParts
  readonly #server: Server
  readonly #forgetUnseen: Participant['forget']
  readonly #notes: BatchNotes
  readonly #watermarks: BatchNotes
  readonly #turn = new Mutex()
  /** Until then the server may belong to another owner. */
  #isOwned = false
  /** The last line of the log, while no watermark covers what it names. */
  #told = ''

  private constructor(server: Server, parts: ServerLossesParts) {
    this.#parts = parts
    this.#server = server
    this.#forgetUnseen = server.forget.bind(server)
    this.#notes = new BatchNotes('note', parts.deployment, server.name)
    this.#watermarks = new BatchNotes('watermark', parts.deployment, server.name)
  }

  /** From now on, what the participant is told to forget goes through here. Null when its engine cannot be compared. */
  static guard(participant: Participant, parts: ServerLossesParts): ServerLosses | null {
    if (participant.marked === undefined || participant.exchange === undefined) return null
    const losses = new ServerLosses(participant as Server, parts)
    participant.forget = (gids) => (losses.#isOwned ? losses.#compare(gids) : Promise.reject(losses.#notYet()))
    return losses
  }

  /** After the server was taken over, and before the first batch. May be called again when it has thrown. */
  async start(life: Lifetime): Promise<void> {
    const { home } = this.#parts
    // Recovery finds markers by their decisions, which are dropped first.
    const orphans: string[] = []
    for (const { gid } of await this.#notes.readFrom(home)) if ((await home.decision(gid)) === null) orphans.push(gid)
    await this.#compare(orphans)
    this.#isOwned = true
    // A server that is away is told of elsewhere.
    life.every(compareEveryMs, 'idle', () => this.#compare([]).catch(() => {}))
  }

  /** For the commit of a batch that has a branch on this server. */
  noteOf({ gid, decidedAt }: Decision, batch: number): Decision {
    return this.#notes.rowOf({ batch, at: decidedAt, gid, epoch: this.#parts.epoch })
  }

  /** Names what is lost, moves the watermark, and drops these markers. Throws when they must stay for now. */
  async #compare(gids: readonly string[]): Promise<void> {
    await this.#turn.acquire()
    try {
      for (let isLast = false; !isLast; ) {
        const notes = await this.#notes.readFrom(this.#parts.home)
        isLast = notes.length < pageMax
        const found = await this.#find(notes)
        const mustWait = found.open.some(({ gid }) => !isLast || gids.includes(gid))
        const reached = await this.#cover(found, this.#judge(found, notes, isLast), isLast && !mustWait ? gids : [])
        const covered = notes.filter(({ batch }) => batch <= reached).slice(0, -1)
        if (covered.length > 0) await this.#parts.home.forget(covered.map((note) => this.#notes.nameOf(note)))
        if (mustWait) throw this.#notYet()
      }
    } finally {
      this.#turn.release()
    }
  }

  async #find(notes: readonly NotedBatch[]): Promise<Found> {
    const first = await this.#read(notes, new Set())
    if (first.lost.length === 0) return first
    // It drops nothing, but a server that takes no writes refuses it.
    await this.#forgetUnseen(['none'])
    const prepared = await this.#server.prepared(gidPrefix(this.#parts.deployment))
    const second = await this.#read(notes, new Set(prepared.map(({ gid }) => gid)))
    // The answers may be those of two servers.
    if (second.watermarks.at(-1)?.batch !== first.watermarks.at(-1)?.batch) throw this.#notYet()
    return second
  }

  /** A batch is prepared, then marked, then covered. Asked in this order, it cannot slip through. */
  async #read(notes: readonly NotedBatch[], prepared: ReadonlySet<string>): Promise<Found> {
    const marked = new Set(await this.#server.marked(notes.map(({ gid }) => gid)))
    const watermarks = await this.#watermarks.readFrom(this.#server)
    // A copy of home has taken the server over, and numbers its batches by itself.
    if (watermarks.some(({ epoch }) => epoch > this.#parts.epoch)) throw new HeadraceError('epoch-outdated')
    const above = notes.filter(({ batch }) => batch > (watermarks.at(-1)?.batch ?? 0))
    const firstOpen = above.findIndex(({ gid }) => prepared.has(gid) && !marked.has(gid))
    const open = firstOpen < 0 ? [] : above.splice(firstOpen)
    return { watermarks, kept: above.filter(({ gid }) => marked.has(gid)), lost: above.filter(({ gid }) => !marked.has(gid)), open }
  }

  /** Names what either side has lost, and returns where the watermark belongs. */
  #judge({ watermarks, kept, lost }: Found, notes: readonly NotedBatch[], isLast: boolean): NotedBatch | undefined {
    const { name } = this.#server
    const [watermark, newest] = [watermarks.at(-1), notes.at(-1)]
    if (!this.#isOwned && isLast && watermark !== undefined && watermark.batch > (newest?.batch ?? 0)) {
      const why = `it was restored, and is older than database '${name}'. Their ids apply again, although that database has their rows.`
      this.#tell(newest, watermark, (which) => `Home has lost batches ${which}: ${why}`)
      // Home gives their numbers again.
      return newest
    }
    const [first, last] = [lost[0], lost.at(-1)]
    if (first === undefined || last === undefined) return kept.at(-1) ?? watermark
    const before = kept.findLast(({ batch }) => batch < first.batch) ?? watermark
    const why =
      'it was restored, or a standby that was behind took over. Home has their commands as committed, so sending them again changes nothing.'
    this.#tell(before, last, (which) => `Database '${name}' has lost its part of batches ${which}: ${why}`)
    return kept.findLast(({ batch }) => batch > last.batch) ?? last
  }

  /** Puts the watermark at `next` and drops these markers. Resolves with the highest batch that is covered. */
  async #cover({ watermarks, kept }: Found, next: NotedBatch | undefined, gids: readonly string[]): Promise<number> {
    const standing = watermarks.map((each) => this.#watermarks.nameOf(each))
    const row = next === undefined ? null : this.#watermarks.rowOf({ ...next, epoch: this.#parts.epoch })
    const adds = row === null || standing.includes(row.gid) ? null : row
    const drops = [...gids, ...standing.filter((name) => name !== row?.gid)]
    const needs = [...standing, ...kept.map(({ gid }) => gid)]
    if ((adds !== null || drops.length > 0) && !(await this.#server.exchange({ needs, adds, drops }))) throw this.#notYet()
    this.#told = ''
    return next?.batch ?? 0
  }

  #tell(before: NotedBatch | undefined, last: NotedBatch, sentence: (which: string) => string): void {
    const lostFrom = before === undefined ? null : before.batch + 1
    const lostAfter = before === undefined ? null : new Date(before.at).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const which =
      before === undefined
        ? `up to ${last.batch}, committed until ${lostUntil}`
        : `${lostFrom} to ${last.batch}, committed between ${lostAfter} and ${lostUntil}`
    const message = `${sentence(which)} Compare the databases, and repair the rows.`
    if (message === this.#told) return
    this.#told = message
    const details = { database: this.#server.name, lostFrom, lostTo: last.batch, lostAfter, lostUntil }
    tell('headrace:notice', () => ({ app: this.#parts.app, level: 'error', message, details }))
  }

  #notYet(): HeadraceError {
    return new HeadraceError('engine-unavailable', `It is not known yet whether database '${this.#server.name}' has every batch.`)
  }
}

/** For a program that writes to home while no owner runs: the markers of noted batches are left to the next start, which would miss them. */
export function spareNotedMarkers(participant: Participant, deployment: string, home: DecisionLog): void {
  const forget = participant.forget.bind(participant)
  participant.forget = async (gids) => {
    const notes = await new BatchNotes('note', deployment, participant.name).readFrom(home)
    await forget(gids.filter((gid) => !notes.some((note) => note.gid === gid)))
  }
}
