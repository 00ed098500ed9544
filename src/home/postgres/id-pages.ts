/**
 * Writes the fingerprints of each segment that is complete into pages, so that the next owner reads them in seconds.
 *
 * Without pages it reads the index of the segment (load-fingerprints.ts). That is eight times as large,
 * lies on disk in random order, and is not cached: batches touch only the newest segment.
 *
 * The pages of a segment are a chain. Each has all fingerprints of some parts of the index in
 * memory, and names the part with which the next page begins.
 *
 * What must hold: a page that is believed lacks no fingerprint. So it is made by an owner that has
 * read all ids, of a segment that is written no more. A chain counts when the row of home says so,
 * which the commit of its last page does: pages from before a restore do not. And the checksum of
 * a page has the turn of its table in it.
 */
import { pause } from '../../std/async/backoff.ts'
import { shardCount } from '../fingerprint-index.ts'
import type { WriteRotation } from './commit-changes.ts'
import * as sql from './outcome-statements.ts'
import type { PostgresOutcomes, Segment } from './outcomes.ts'
import { type LocatorSource, retryUntilClosed } from './load-fingerprints.ts'
import { needsPages, cycleName, withPages } from './table-rotation.ts'

/** A page ends with the part that brings it to so many fingerprints: its commit takes as long as a batch. */
const pageIdsMin = 32_768
const pagePauseMs = 10

export interface PageDependencies extends Omit<LocatorSource, 'participant'> {
  readonly outcomes: PostgresOutcomes
  readonly write: WriteRotation
}

/** Until no segment needs pages. Rejects only when home is closed, or has failed. */
export async function writePages(dependencies: PageDependencies): Promise<void> {
  const next = (): Segment | null => dependencies.outcomes.nextWithoutPages(dependencies.writer.row.rotation)
  for (let segment = next(); segment !== null; segment = next()) await writeChain(dependencies, segment)
}

async function writeChain(dependencies: PageDependencies, segment: Segment): Promise<void> {
  const { identity, outcomes, writer, lifetime, write } = dependencies
  const cycle = cycleName(identity, writer.row.rotation, segment.table)
  // Its table may expire at any time.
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
