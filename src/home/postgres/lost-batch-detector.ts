/**
 * Detects and logs that home has lost committed batches, for example after a failover to a lagging standby server. Home
 * itself has no record of the loss. Only a node that saw the batches can detect it.
 *
 * Every node, whether owner or standby, therefore tracks the last batch that it has committed or seen, and persists
 * that value across process restarts.
 *
 * The number of home's last batch does not always reveal a loss, because the next owner reuses the lost numbers. So the
 * detector also checks the batch number that the next owner recorded when it took over.
 */
import { reportLostBatches } from '../lost-batch-warning.ts'
import type { LastBatchStore, ClusterState, KnownBatch } from '../cluster-contract.ts'
import { takeoversOf } from './cluster-statements.ts'

/** The samples of home's last batch number cover one hour. */
const sampleEveryMs = 1_000
const samplesMax = 3_600

export class LostBatchDetector {
  readonly #names: { readonly app: string; readonly database: string }
  readonly #store: LastBatchStore | undefined
  #known: KnownBatch | null
  /** Oldest first. Every batch after a sample's `batch` was committed after the sample's time `at`. */
  #samples: { readonly batch: number; readonly at: number }[] = []
  /** The database server that hosted home before the current server. */
  #previousServer: string | null = null
  #reportCount = 0

  constructor(names: { readonly app: string; readonly database: string }, store: LastBatchStore | undefined) {
    this.#names = names
    this.#store = store
    this.#known = store?.read() ?? null
  }

  /** Records a batch that this node has committed. Must be called before any caller receives an outcome of the batch. */
  committed(batch: number): void {
    if (this.#known !== null && batch > this.#known.batch) this.#setKnown({ ...this.#known, batch })
  }

  /**
   * Returns a callback that completes the check with the cluster state. Call this before querying that state, because
   * the response must include every batch that this node knows of at this point.
   */
  beginCheck(): (state: ClusterState) => void {
    const [known, reportCount, requestedAt] = [this.#known, this.#reportCount, Date.now()]
    return (state) => {
      // Another response from home has already revealed the loss in the meantime.
      if (reportCount !== this.#reportCount) return
      const { server, batch } = state
      const takenOn = takeoversOf(state.ownership)[0]?.server ?? '-'
      const found = known === null ? batch : this.#lowestBatch(state, known)
      const latest = this.#known
      const isLost = known !== null && found < known.batch
      if (isLost) this.#reportLoss(found, latest ?? known)
      // If this node has committed a newer batch since it queried home, keep remembering that batch. A failover may
      // have lost it, and home's next response will show whether it did.
      if (isLost || latest === null || batch >= latest.batch) this.#setKnown({ server, batch, takenOn })
      this.#addSample(batch, requestedAt)
    }
  }

  /** Returns the lowest value of home's last batch number since this node saw `known`. A failover can make it go down. */
  #lowestBatch({ server, batch, ownership }: ClusterState, known: KnownBatch): number {
    const all = takeoversOf(ownership)
    const knownIndex = all.findIndex((each) => each.server === known.takenOn)
    const later = knownIndex >= 0 ? all.slice(0, knownIndex) : all.filter((each) => each.server === server)
    // Ignore a takeover on a server that this node has already seen. That takeover may be older than the last batch
    // that this node knows about, so a low number proves no loss.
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
