/**
 * Saves the fingerprints of command ids in *pages* (rows of `headrace_id_page`), so that the next owner can load them
 * in seconds. They are saved for each completed *segment*, a group of consecutive outcomes in an outcome table.
 *
 * Without pages, the next owner reads the segment's database index (id-fingerprint-loader.ts). That index is eight
 * times as large and is stored on disk in random order. It is also not cached, because batches touch only the newest
 * segment.
 *
 * The pages of a segment form a chain. Each page contains the segment's fingerprints from a range of shards of the
 * in-memory index, and records the shard at which the next page begins.
 *
 * A page that the loader accepts must never lack a fingerprint. Three rules ensure this:
 * - Pages are written only by an owner that has loaded all ids, and only for a segment that receives no more outcomes.
 * - A chain is valid only if home's state row marks the segment as saved. The commit of the last page sets that mark,
 *   so pages from before a restore are not valid.
 * - Outcome tables are emptied and reused in cycles, and a page's checksum includes the current cycle of its table.
 */
import { pause } from '../../std/async/backoff.ts'
import { shardCount } from '../fingerprint-index.ts'
import type { WriteRotation } from './commit-changes.ts'
import * as sql from './outcome-statements.ts'
import type { PostgresOutcomes, Segment } from './outcomes.ts'
import { type LocatorSource, retryUntilClosed } from './id-fingerprint-loader.ts'
import { needsPages, cycleName, withPages } from './table-rotation.ts'

/** A page consists of whole shards, and is complete with this many fingerprints. Its commit takes about as long as a batch. */
const pageIdsMin = 32_768
const pagePauseMs = 10

export interface PageDependencies extends Omit<LocatorSource, 'participant'> {
  readonly outcomes: PostgresOutcomes
  readonly write: WriteRotation
}

/** Saves all completed segments. Rejects only if home is closed or has failed. */
export async function writePages(dependencies: PageDependencies): Promise<void> {
  const next = (): Segment | null => dependencies.outcomes.nextWithoutPages(dependencies.writer.row.rotation)
  for (let segment = next(); segment !== null; segment = next()) await writeChain(dependencies, segment)
}

async function writeChain(dependencies: PageDependencies, segment: Segment): Promise<void> {
  const { identity, outcomes, writer, lifetime, write } = dependencies
  const cycle = cycleName(identity, writer.row.rotation, segment.table)
  // The segment's table may expire at any time, so check before each step.
  const isWanted = (): boolean => outcomes.has(segment) && needsPages(writer.row.rotation, segment.table, segment.segment)
  for (let next = 0; next < shardCount; await pause(pagePauseMs, lifetime.signal)) {
    const shard = next
    const fingerprints: number[] = []
    while (next < shardCount && fingerprints.length < pageIdsMin) {
      await lifetime.untilClosed(new Promise(setImmediate))
      if (!isWanted()) return
      next = outcomes.list(segment, next, fingerprints)
    }
    const page = sql.replacePage({ ...segment, cycle, shard }, next, fingerprints)
    await retryUntilClosed(
      dependencies,
      'The fingerprints of ids cannot be written, so the next owner will be slow for longer after it starts',
      () =>
        write((changes) => {
          if (!isWanted()) return writer.row.rotation
          changes.add(...page)
          return next < shardCount ? writer.row.rotation : withPages(writer.row.rotation, segment.table, segment.segment)
        }),
    )
  }
}
