/**
 * The two kinds of rows that server-loss-detector.ts uses to compare home with another database server of the app. Like
 * claims, both are stored in the table of decisions, under names that are not gids.
 *
 *   note        in home, committed with the batch: "batch 81 wrote to this server under this gid"
 *   watermark   on the server: "every batch up to 81 is on this server, or was reported as lost"
 */
import type { Decision, DecisionLog } from '../../databases/participant-contract.ts'
import { nameTag } from '../../std/hash.ts'

export const pageMax = 10_000

export interface NotedBatch {
  readonly batch: number
  /** The commit time of the batch, in milliseconds since 1970. */
  readonly at: number
  /** The batch's commit marker on the server has the same id. */
  readonly gid: string
  /** The epoch of the owner that committed the batch. */
  readonly epoch: number
  /** The names of the other servers that the batch wrote to. */
  readonly others?: readonly string[]
}

/** Orders batches by epoch first, because a home that was restored from a backup reuses the numbers of its lost batches. */
export const compareBatches = (a: NotedBatch, b: NotedBatch): number => a.epoch - b.epoch || a.batch - b.batch

export class BatchNotes {
  /** The start of the name of every row of this kind. */
  readonly prefix: string

  constructor(kind: 'note' | 'watermark', deployment: string, server: string) {
    this.prefix = `${kind}_${deployment}_${nameTag(server)}_`
  }

  nameOf({ batch, epoch }: NotedBatch): string {
    return `${this.prefix}${epoch.toString(36)}x${batch}`
  }

  rowOf(noted: NotedBatch): Decision {
    const { batch, at, gid, epoch, others = [] } = noted
    // Decisions are listed in the order of `decidedAt`. It gets the batch number, because the wall clock can go backwards.
    return {
      gid: this.nameOf(noted),
      verdict: 'abort',
      participants: [gid, String(at), String(epoch), ...others],
      decidedAt: batch,
    }
  }

  /** Reads up to `pageMax` rows of this kind, starting with the lowest batch number. */
  async readFrom(log: Pick<DecisionLog, 'decisions'>): Promise<NotedBatch[]> {
    const rows = await log.decisions(this.prefix, pageMax)
    return rows.map(({ participants: [gid = '', at, epoch, ...others], decidedAt }) => ({
      batch: decidedAt,
      at: Number(at),
      gid,
      epoch: Number(epoch),
      others,
    }))
  }
}
