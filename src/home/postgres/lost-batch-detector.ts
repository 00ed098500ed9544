/**
 * Finds out that home has lost batches, as after a failover to a standby that was
 * behind, and names them in the log. Home cannot tell: only a node that saw them can.
 *
 * So every node knows the last batch that it has committed or seen, whether it owns
 * home or stands by, and keeps that for its next process. The number of home's last
 * batch does not always show a loss, since the next owner gives the same numbers
 * again. That owner has written down at which batch it took home.
 */
import { reportLostBatches } from '../lost-batch-warning.ts'
import type { LastBatchStore, ClusterState, KnownBatch } from '../cluster-contract.ts'
import { takeoversOf } from './cluster-statements.ts'

/** How far home was is noted so often, in milliseconds, and so many notes are kept: an hour. */
const sampleEveryMs = 1_000
const samplesMax = 3_600

export class LostBatchDetector {
  readonly #names: { readonly app: string; readonly database: string }
  readonly #store: LastBatchStore | undefined
  #known: KnownBatch | null
  /** Oldest first. Every batch after `batch` was committed after `at`. */
  #samples: { readonly batch: number; readonly at: number }[] = []
  /** The server before the one that home is on. */
  #previousServer: string | null = null
  #reportCount = 0

  constructor(names: { readonly app: string; readonly database: string }, store: LastBatchStore | undefined) {
    this.#names = names
    this.#store = store
    this.#known = store?.read() ?? null
  }

  /** Before any caller hears of the batch. */
  committed(batch: number): void {
    if (this.#known !== null && batch > this.#known.batch) this.#setKnown({ ...this.#known, batch })
  }

  /** Before home is asked: it must have all that is known now. Returns what hears the answer. */
  beginCheck(): (state: ClusterState) => void {
    const [known, reportCount, requestedAt] = [this.#known, this.#reportCount, Date.now()]
    return (state) => {
      // Another answer has shown the loss meanwhile.
      if (reportCount !== this.#reportCount) return
      const { server, batch } = state
      const takenOn = takeoversOf(state.ownership)[0]?.server ?? '-'
      const found = known === null ? batch : this.#lowestBatch(state, known)
      const latest = this.#known
      const isLost = known !== null && found < known.batch
      if (isLost) this.#reportLoss(found, latest ?? known)
      // What was committed meanwhile may be on the server before: the next answer tells whether home has it.
      if (isLost || latest === null || batch >= latest.batch) this.#setKnown({ server, batch, takenOn })
      this.#addSample(batch, requestedAt)
    }
  }

  /** The lowest batch that home has ended at since this one was known. */
  #lowestBatch({ server, batch, ownership }: ClusterState, known: KnownBatch): number {
    const all = takeoversOf(ownership)
    const knownIndex = all.findIndex((each) => each.server === known.takenOn)
    const later = knownIndex >= 0 ? all.slice(0, knownIndex) : all.filter((each) => each.server === server)
    // On a server that this node has seen before, home may have been taken before the known batch.
    const since = later.filter((each) => each.server !== known.server && each.server !== this.#previousServer)
    return Math.min(batch, ...since.map((each) => each.batch))
  }

  #setKnown({ server, batch, takenOn }: Omit<KnownBatch, 'at'>): void {
    const before = this.#known
    if (before?.server === server && before.batch === batch && before.takenOn === takenOn) return
    if (before !== null && before.server !== server) this.#previousServer = before.server
    this.#known = { server, batch, takenOn, at: Date.now() }
    this.#store?.write(this.#known)
  }

  #addSample(batch: number, at: number): void {
    if (Math.abs(at - (this.#samples.at(-1)?.at ?? 0)) < sampleEveryMs) return
    if (this.#samples.push({ batch, at }) > samplesMax) this.#samples.shift()
  }

  #reportLoss(lastSurviving: number, last: KnownBatch): void {
    this.#reportCount += 1
    this.#samples = this.#samples.filter(({ batch }) => batch <= lastSurviving)
    const { app, database } = this.#names
    const after = this.#samples.at(-1)?.at
    const lostAfter = after === undefined ? null : new Date(after).toISOString()
    const lostUntil = new Date(last.at).toISOString()
    const when = lostAfter === null ? `until ${lostUntil}` : `between ${lostAfter} and ${lostUntil}`
    const message = `PostgreSQL '${database}' has lost batches ${lastSurviving + 1} to ${last.batch}, committed ${when}, and any later ones that this node has not seen. The database was restored, or a standby that was behind took over. The commands of these batches were acknowledged but are now undone. A command that is resent with one of their ids is applied again.`
    const details = { database, lostFrom: lastSurviving + 1, lostTo: last.batch, lostAfter, lostUntil }
    reportLostBatches(app, message, details)
  }
}
