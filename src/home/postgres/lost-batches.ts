/**
 * Finds out that home has lost batches, as after a failover to a standby that was
 * behind, and names them in the log. Home cannot tell: only a node that saw them can.
 *
 * So every node knows the last batch that it has committed or seen, whether it owns
 * home or stands by, and keeps that for its next process. The number of home's last
 * batch does not always show a loss, since the next owner gives the same numbers
 * again. That owner has written down at which batch it took home.
 */
import { tellLoss } from '../lost-batch-warning.ts'
import type { BatchMemory, Census, KnownBatch } from '../cluster-contract.ts'
import { takings } from './cluster-statements.ts'

/** How far home was is noted so often, in milliseconds, and so many notes are kept: an hour. */
const noteEveryMs = 1_000
const notesMax = 3_600

export class Losses {
  readonly #names: { readonly app: string; readonly database: string }
  readonly #memory: BatchMemory | undefined
  #known: KnownBatch | null
  /** Oldest first. Every batch after `batch` was committed after `at`. */
  #notes: { readonly batch: number; readonly at: number }[] = []
  /** The server before the one that home is on. */
  #left: string | null = null
  #named = 0

  constructor(names: { readonly app: string; readonly database: string }, memory: BatchMemory | undefined) {
    this.#names = names
    this.#memory = memory
    this.#known = memory?.read() ?? null
  }

  /** Before any caller hears of the batch. */
  committed(batch: number): void {
    if (this.#known !== null && batch > this.#known.batch) this.#know({ ...this.#known, batch })
  }

  /** Before home is asked: it must have all that is known now. Returns what hears the answer. */
  asks(): (census: Census) => void {
    const [known, named, askedAt] = [this.#known, this.#named, Date.now()]
    return (census) => {
      // Another answer has shown the loss meanwhile.
      if (named !== this.#named) return
      const { server, batch } = census
      const takenOn = takings(census.ownership)[0]?.server ?? '-'
      const found = known === null ? batch : this.#lowest(census, known)
      const latest = this.#known
      const isLost = known !== null && found < known.batch
      if (isLost) this.#name(found, latest ?? known)
      // What was committed meanwhile may be on the server before: the next answer tells whether home has it.
      if (isLost || latest === null || batch >= latest.batch) this.#know({ server, batch, takenOn })
      this.#note(batch, askedAt)
    }
  }

  /** The lowest batch that home has ended at since this one was known. */
  #lowest({ server, batch, ownership }: Census, known: KnownBatch): number {
    const all = takings(ownership)
    const seen = all.findIndex((each) => each.server === known.takenOn)
    const later = seen >= 0 ? all.slice(0, seen) : all.filter((each) => each.server === server)
    // On a server that this node has seen before, home may have been taken before the known batch.
    const since = later.filter((each) => each.server !== known.server && each.server !== this.#left)
    return Math.min(batch, ...since.map((each) => each.batch))
  }

  #know({ server, batch, takenOn }: Omit<KnownBatch, 'at'>): void {
    const before = this.#known
    if (before?.server === server && before.batch === batch && before.takenOn === takenOn) return
    if (before !== null && before.server !== server) this.#left = before.server
    this.#known = { server, batch, takenOn, at: Date.now() }
    this.#memory?.write(this.#known)
  }

  #note(batch: number, at: number): void {
    if (Math.abs(at - (this.#notes.at(-1)?.at ?? 0)) < noteEveryMs) return
    if (this.#notes.push({ batch, at }) > notesMax) this.#notes.shift()
  }

  #name(kept: number, last: KnownBatch): void {
    this.#named += 1
    this.#notes = this.#notes.filter(({ batch }) => batch <= kept)
    const { app, database } = this.#names
    const after = this.#notes.at(-1)?.at
    const lostAfter = after === undefined ? null : new Date(after).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const when = lostAfter === null ? `until ${lostUntil}` : `between ${lostAfter} and ${lostUntil}`
    const message = `PostgreSQL '${database}' has lost batches ${kept + 1} to ${last.batch}, committed ${when}, and any later ones that this node has not seen. The database was restored, or a standby that was behind took over. The commands of these batches were acknowledged but are now undone. A command that is resent with one of their ids is applied again.`
    const details = { database, lostFrom: kept + 1, lostTo: last.batch, lostAfter, lostUntil }
    tellLoss(app, message, details)
  }
}
