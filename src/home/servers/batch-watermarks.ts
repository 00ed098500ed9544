/**
 * The rows by which home and a server beside it are compared (lost-batch-detector.ts). Both
 * are kept among the decisions, as claims are, under names that are no gids.
 *
 *   note        in home, committed with the batch: "batch 81 wrote to this server under this gid"
 *   watermark   on the server: "every batch up to 81 is here, or was named as lost"
 */
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { nameTag } from '../../std/hash.ts'

/** Rows that are read at once. */
export const pageMax = 10_000

export interface NotedBatch {
  readonly batch: number
  /** When it was committed, in milliseconds since 1970. */
  readonly at: number
  /** Of its transaction, and so of its marker. */
  readonly gid: string
  /** Of the owner that committed it. */
  readonly epoch: number
}

/** The epoch comes first: a home that was restored gives the numbers of its lost batches again. */
export const compareBatches = (a: NotedBatch, b: NotedBatch): number => a.epoch - b.epoch || a.batch - b.batch

export class BatchNotes {
  readonly #prefix: string

  constructor(kind: 'note' | 'watermark', deployment: string, server: string) {
    this.#prefix = `${kind}_${deployment}_${nameTag(server)}_`
  }

  nameOf({ batch, epoch }: NotedBatch): string {
    return `${this.#prefix}${epoch.toString(36)}x${batch}`
  }

  rowOf(noted: NotedBatch): Decision {
    const { batch, at, gid, epoch } = noted
    // Rows are listed by `decidedAt`, and the wall clock may go back.
    return {
      gid: this.nameOf(noted),
      verdict: 'abort',
      participants: [gid, String(at), String(epoch)],
      decidedAt: batch,
    }
  }

  /** The first page, lowest batch first. */
  async readFrom(log: Pick<DecisionLog, 'decisions'>): Promise<NotedBatch[]> {
    const rows = await log.decisions(this.#prefix, pageMax)
    return rows.map(({ participants: [gid = '', at, epoch], decidedAt }) => ({
      batch: decidedAt,
      at: Number(at),
      gid,
      epoch: Number(epoch),
    }))
  }
}
