/**
 * Records in home which batches are decided, but may not be visible in the app's other databases yet.
 *
 *   recorded by its own commit ──phase 2 ends──> finished ──the next commit──> removed
 *
 * Other nodes need this record for two reasons:
 * - A query that runs before phase 2 reads the old rows. So every node drops the cached results of a recorded batch
 *   each time that it checks its cache, and the commit that removes the batch invalidates these results once more.
 * - A new owner inherits the recorded batches, and must not report their outcomes before it has finished their phase 2.
 *
 * No batch begins on a database that is behind, so each database has at most one batch that is not finished.
 */
import type { BatchRecord, InheritedBatch } from '../contract.ts'
import type { Decision } from '../../databases/participant-contract.ts'
import type { CommitChanges } from './commit-changes.ts'
import { boundedKeys, insertInvalidations, saveUnfinishedBatches, type UnfinishedBatch } from './statements.ts'

export class UnfinishedBatches {
  #recorded: readonly UnfinishedBatch[]
  readonly #taggingKeys: readonly string[]
  /** The gids of the recorded batches that are visible in every database. */
  readonly #finished = new Set<string>()
  /** The batches of earlier owners, each with the databases in which it may not be visible yet. */
  readonly #inherited = new Map<UnfinishedBatch, { readonly behind: Set<string>; readonly ended: PromiseWithResolvers<boolean> }>()

  /** Each batch is recorded with `taggingKey`, because it may outlast its owner. */
  constructor(recorded: readonly UnfinishedBatch[], taggingKey?: string) {
    this.#taggingKeys = taggingKey === undefined ? [] : [taggingKey]
    this.#recorded = recorded
    for (const batch of recorded) this.#inherited.set(batch, { behind: new Set(batch.databases), ended: Promise.withResolvers() })
  }

  get inherited(): InheritedBatch[] {
    return [...this.#inherited].map(([batch, { behind, ended }]) => ({ ...batch, databases: [...behind], ended: ended.promise }))
  }

  /** True if the next commit would remove a batch. */
  get hasFinished(): boolean {
    return this.#finished.size > 0
  }

  markFinished(gid: string): void {
    this.#finished.add(gid)
  }

  /** Records that all batches of earlier owners are visible in this database. */
  markRecovered(database: string): void {
    for (const [batch, { behind, ended }] of this.#inherited) {
      behind.delete(database)
      if (behind.size > 0) continue
      this.#inherited.delete(batch)
      this.markFinished(batch.gid)
      ended.resolve(true)
    }
  }

  close(): void {
    for (const { ended } of this.#inherited.values()) ended.resolve(false)
  }

  /** Adds the invalidations and the changes to the record. Returns a function to call after the commit has succeeded. */
  addToCommit(changes: CommitChanges, number: number, record?: BatchRecord, decision?: Decision): () => void {
    const removed = this.#recorded.filter(({ gid }) => this.#finished.has(gid))
    const keys = removed.length === 0 ? (record?.stale ?? []) : unionOf([record?.stale ?? [], ...removed.map(({ stale }) => stale)])
    if (keys === null || keys.length > 0) changes.add(insertInvalidations(number, keys))
    const recorded = this.#recorded.filter((batch) => !removed.includes(batch))
    if (record !== undefined && decision !== undefined) recorded.push(unfinishedBatchOf(record, decision, this.#taggingKeys))
    if (removed.length > 0 || decision !== undefined) changes.add(saveUnfinishedBatches(recorded))
    return () => {
      this.#recorded = recorded
      for (const { gid } of removed) this.#finished.delete(gid)
    }
  }
}

function unfinishedBatchOf(
  { outcomes, stale }: BatchRecord,
  { gid, participants }: Decision,
  moreKeys: readonly string[],
): UnfinishedBatch {
  return {
    gid,
    databases: participants,
    // A failed command has written nothing, so its outcome may be reported at once.
    ids: outcomes.filter(({ status }) => status !== 'failed').map(({ id }) => id),
    stale: boundedKeys(stale && [...stale, ...moreKeys]),
  }
}

/** Returns the keys that are in any of the lists. Null stands for all keys. */
function unionOf(lists: readonly (readonly string[] | null)[]): string[] | null {
  return lists.includes(null) ? null : [...new Set((lists as string[][]).flat())]
}
