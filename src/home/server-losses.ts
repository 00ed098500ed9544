/**
 * Finds out that a server beside home has lost batches, as after a failover to a standby
 * that was behind, and names them in the log. (A home on a server: postgres/losses.ts.)
 *
 * Each batch leaves a marker in each server that it writes to, which is dropped soon after.
 * Here a marker is dropped only when it was seen, and the newest stays, as the *witness*:
 * a server that has the witness has all that came before. Home notes it for the next start.
 *
 * What must hold:
 * - home notes a witness before the one before it is dropped;
 * - a marker that may have been dropped is not looked for;
 * - nothing is called lost that may still commit, or by a server that takes no writes: that one may catch up.
 */
import type { DecisionLog, Participant } from '../databases/participant-contract.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors.ts'
import { nameTag } from '../std/hash.ts'
import type { Lifetime } from '../std/lifetime.ts'
import { Mutex } from '../std/mutex.ts'
import { gidPrefix } from '../transaction/gid.ts'

/** A server is looked at so often while no marker is dropped, in milliseconds. */
const lookEveryMs = 5_000
/** Batches that are remembered until their markers are looked for. */
const batchesMax = 10_000
/** Earlier witnesses that are remembered: those of an hour under load. */
const witnessesMax = 7_200
/** Notes that a start reads. There are two after a crash, and one otherwise. */
const notesMax = 100

interface Written {
  readonly gid: string
  readonly batch: number
  /** When it was committed, in milliseconds since 1970. */
  readonly at: number
  /** Whether its marker is ours to drop. */
  readonly mayWitness: boolean
}

export interface ServerLossesParts {
  readonly app: string
  readonly deployment: string
  readonly home: DecisionLog
  readonly life: Lifetime
}

type Server = Pick<Participant, 'name' | 'prepared' | 'forget'> & Required<Pick<Participant, 'marked'>>

export class ServerLosses {
  readonly #parts: ServerLossesParts
  readonly #server: Server
  readonly #notePrefix: string
  readonly #turn = new Mutex()
  /** Batches whose phase 2 may still go on. */
  readonly #decided = new Map<string, Written>()
  /** Those whose phase 2 is over, until their markers were looked for. */
  readonly #ended = new Map<string, Written>()
  #witness: Written | null = null
  /** Oldest first. A standby that was behind has one of them. */
  readonly #earlier: Written[] = []
  /** Witnesses whose notes and markers are still to be dropped. */
  #replaced: Written[] = []

  private constructor(server: Server, parts: ServerLossesParts) {
    this.#parts = parts
    this.#server = server
    this.#notePrefix = `seen_${parts.deployment}_${nameTag(server.name)}_`
  }

  /** From now on, what the participant is told to forget goes through here. Null when it cannot tell its markers. */
  static async watch(participant: Participant, parts: ServerLossesParts): Promise<ServerLosses | null> {
    if (participant.marked === undefined) return null
    const server: Server = {
      name: participant.name,
      marked: participant.marked.bind(participant),
      prepared: participant.prepared.bind(participant),
      forget: participant.forget.bind(participant),
    }
    const losses = new ServerLosses(server, parts)
    const notes = await parts.home.decisions(losses.#notePrefix, notesMax)
    losses.#replaced = notes
      .map(({ participants: [gid = '', batch, at] }) => ({ gid, batch: Number(batch), at: Number(at), mayWitness: true }))
      .sort(byBatch)
    losses.#witness = losses.#replaced.pop() ?? null
    participant.forget = (gids) => losses.#forget(gids)
    // A server that is away is told of elsewhere, and looked at again.
    const look = (): Promise<void> => losses.#inTurn([]).catch(() => {})
    parts.life.after(0, 'idle', look)
    parts.life.every(lookEveryMs, 'idle', look)
    return losses
  }

  /** Home has committed a batch that has a branch on this server. */
  decided(gid: string, batch: number): void {
    remember(this.#decided, { gid, batch, at: Date.now(), mayWitness: false })
  }

  /** Phase 2 is over, and one of the servers did not have its branch. The markers are left to a person, so none is a witness. */
  endedOtherwise(gid: string): void {
    this.#end(gid, false)
  }

  #end(gid: string, mayWitness: boolean): void {
    const written = this.#decided.get(gid)
    if (written !== undefined && this.#decided.delete(gid)) remember(this.#ended, { ...written, mayWitness })
  }

  #forget(gids: readonly string[]): Promise<void> {
    for (const gid of gids) this.#end(gid, true)
    return this.#inTurn(gids)
  }

  /** Looks, and then drops these markers and those of earlier witnesses. Throws when it cannot be told yet whether the server has all. */
  async #inTurn(gids: readonly string[]): Promise<void> {
    await this.#turn.acquire()
    try {
      await this.#look()
      const dropped = [...gids, ...this.#replaced.map(({ gid }) => gid)].filter((gid) => gid !== this.#witness?.gid)
      if (this.#replaced.length > 0) await this.#parts.home.forget(this.#replaced.map((each) => this.#noteOf(each)))
      if (dropped.length > 0) await this.#server.forget(dropped)
      this.#replaced = []
    } finally {
      this.#turn.release()
    }
  }

  async #look(): Promise<void> {
    const expected = [...(this.#witness === null ? [] : [this.#witness]), ...this.#ended.values()].sort(byBatch)
    const lost = await this.#lostOf(expected)
    const kept = lost.length === 0 ? expected : await this.#named(lost, expected)
    const next = kept.findLast(({ mayWitness }) => mayWitness)
    if (next !== undefined && next !== this.#witness) {
      await this.#parts.home.decideAbort(this.#noteOf(next), [next.gid, String(next.batch), String(next.at)])
      this.#replace(next)
    }
    for (const { gid } of expected) this.#ended.delete(gid)
  }

  async #lostOf(expected: readonly Written[]): Promise<Written[]> {
    if (expected.length === 0 || (await this.#missing(expected)).length === 0) return []
    // It drops nothing, but a server that takes no writes refuses it.
    await this.#server.forget([`${this.#notePrefix}none`])
    const prepared = new Set((await this.#server.prepared(gidPrefix(this.#parts.deployment))).map(({ gid }) => gid))
    const lost = await this.#missing(expected)
    if (!lost.some(({ gid }) => prepared.has(gid))) return lost
    throw new HeadraceError('engine-unavailable', `Database '${this.#server.name}' has a batch prepared again that it had committed.`)
  }

  /** Names these, once, and resolves with the batches that the server is known to have, oldest first. */
  async #named(lost: readonly Written[], expected: readonly Written[]): Promise<Written[]> {
    const [first, last] = [lost[0], lost.at(-1)] as [Written, Written]
    const before = [...this.#earlier, ...this.#decided.values()].filter(({ batch }) => batch < first.batch)
    const gone = new Set([...lost, ...(await this.#missing(before))])
    const kept = [...before, ...expected].filter((each) => !gone.has(each)).sort(byBatch)
    this.#tell(kept.findLast(({ batch }) => batch < first.batch) ?? null, last)
    for (const { gid } of lost) this.#ended.delete(gid)
    if (this.#witness !== null && gone.has(this.#witness)) this.#replace(null)
    return kept
  }

  #replace(next: Written | null): void {
    const before = this.#witness
    this.#witness = next
    this.#replaced = this.#replaced.filter(({ gid }) => gid !== next?.gid)
    if (before === null) return
    this.#replaced.push(before)
    if (this.#earlier.push(before) > witnessesMax) this.#earlier.shift()
  }

  #noteOf({ batch }: Written): string {
    return `${this.#notePrefix}${batch}`
  }

  async #missing(batches: readonly Written[]): Promise<Written[]> {
    const marked = new Set(await this.#server.marked(batches.map(({ gid }) => gid)))
    return batches.filter(({ gid }) => !marked.has(gid))
  }

  #tell(kept: Written | null, last: Written): void {
    const { app } = this.#parts
    const database = this.#server.name
    const lostFrom = kept === null ? null : kept.batch + 1
    const lostAfter = kept === null ? null : new Date(kept.at).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const what =
      kept === null
        ? `up to ${last.batch}, committed until ${lostUntil}`
        : `${lostFrom} to ${last.batch}, committed between ${lostAfter} and ${lostUntil}`
    const orHome = kept === null ? ' Or home was restored, and is older than that database.' : ''
    const message = `Database '${database}' has lost its part of batches ${what}: it was restored, or a standby that was behind took over.${orHome} Home has their commands as committed, so sending them again changes nothing. Compare the databases, and repair the rows.`
    const details = { database, lostFrom, lostTo: last.batch, lostAfter, lostUntil }
    tell('headrace:notice', () => ({ app, level: 'error', message, details }))
  }
}

const byBatch = (a: Written, b: Written): number => a.batch - b.batch

function remember(batches: Map<string, Written>, written: Written): void {
  batches.set(written.gid, written)
  if (batches.size > batchesMax) batches.delete(batches.keys().next().value as string)
}
