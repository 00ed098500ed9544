/**
 * Finds out that home has lost batches, as after a failover to a standby that was
 * behind, and names them in the log. Home cannot tell: only a node that saw them can.
 *
 * So every node knows the last batch that it has committed or seen, whether it owns
 * home or stands by, and keeps that for its next process. The number of home's last
 * batch does not always show a loss, since the next owner gives the same numbers
 * again. That owner has written down at which batch it took home.
 */
import { tell } from '../../std/diagnostics.ts'
import type { BatchMemory, Census, ServerBatch } from '../nodes-contract.ts'
import { takenAt } from './node-statements.ts'

export class Losses {
  readonly #names: { readonly app: string; readonly database: string }
  readonly #memory: BatchMemory | undefined
  #known: ServerBatch | null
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
    if (this.#known !== null && batch > this.#known.batch) this.#know({ server: this.#known.server, batch })
  }

  /** Before home is asked: it must have all that is known now. Returns what hears the answer. */
  asks(): (census: Census) => void {
    const [known, named] = [this.#known, this.#named]
    return (census) => {
      // Another answer has shown the loss meanwhile.
      if (named !== this.#named) return
      const { server, batch } = census
      const found = known === null ? batch : this.#lowest(census, known)
      const isLost = known !== null && found < known.batch
      if (isLost) this.#name(found + 1, known.batch)
      this.#know({ server, batch: isLost ? batch : Math.max(batch, this.#known?.batch ?? 0) })
    }
  }

  /** The lowest batch that home has ended at since this one was known. */
  #lowest({ server, batch, ownership }: Census, known: ServerBatch): number {
    const taken = takenAt(ownership)
    // On a server that this node has seen before, home may have been taken before the known batch.
    const isLater = server !== known.server && server !== this.#left
    return isLater && taken?.server === server ? Math.min(taken.batch, batch) : batch
  }

  #know(known: ServerBatch): void {
    const before = this.#known
    if (before?.server === known.server && before.batch === known.batch) return
    if (before !== null && before.server !== known.server) this.#left = before.server
    this.#known = known
    this.#memory?.write(known)
  }

  #name(from: number, to: number): void {
    this.#named += 1
    const { app, database } = this.#names
    const message = `PostgreSQL '${database}' has lost batches ${from} to ${to}, and any later ones that this node has not seen: it was restored, or a standby that was behind took over. Their commands were answered and are undone, and their ids apply again.`
    tell('headrace:notice', () => ({ app, level: 'error', message, details: { database, lostFrom: from, lostTo: to } }))
  }
}
