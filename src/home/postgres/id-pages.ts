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
import { partCount } from '../fingerprints.ts'
import type { WriteTurns } from './commit-changes.ts'
import * as sql from './outcome-statements.ts'
import type { PostgresOutcomes, Segment } from './outcomes.ts'
import { type LocatorSource, persistently } from './load-fingerprints.ts'
import { needsPages, turnName, withPages } from './table-rotation.ts'

/** A page ends with the part that brings it to so many fingerprints: its commit takes as long as a batch. */
const pageIdsMin = 32_768
const pagePauseMs = 10

export interface PageParts extends Omit<LocatorSource, 'participant'> {
  readonly outcomes: PostgresOutcomes
  readonly write: WriteTurns
}

/** Until no segment needs pages. Rejects only when home is closed, or has failed. */
export async function writePages(parts: PageParts): Promise<void> {
  const next = (): Segment | null => parts.outcomes.withoutPages(parts.hold.now.turns)
  for (let segment = next(); segment !== null; segment = next()) await writeChain(parts, segment)
}

async function writeChain(parts: PageParts, segment: Segment): Promise<void> {
  const { identity, outcomes, hold, life, write } = parts
  const turn = turnName(identity, hold.now.turns, segment.table)
  // Its table may expire at any time.
  const isWanted = (): boolean => outcomes.has(segment) && needsPages(hold.now.turns, segment.table, segment.segment)
  for (let next = 0; next < partCount; await pause(pagePauseMs, life.signal)) {
    const part = next
    const fingerprints: number[] = []
    while (next < partCount && fingerprints.length < pageIdsMin) {
      await life.during(new Promise(setImmediate))
      if (!isWanted()) return
      next = outcomes.list(segment, next, fingerprints)
    }
    const page = sql.replacePage({ ...segment, turn, part }, next, fingerprints)
    await persistently(parts, 'The fingerprints of ids cannot be written, so the next owner will be slow for longer after it starts', () =>
      write((changes) => {
        if (!isWanted()) return hold.now.turns
        changes.add(...page)
        return next < partCount ? hold.now.turns : withPages(hold.now.turns, segment.table, segment.segment)
      }),
    )
  }
}
