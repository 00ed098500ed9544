/**
 * Writes the fingerprints of each segment that is complete into pages, so that the next owner reads them in seconds.
 *
 * Without pages it reads the index of the segment (read-locators.ts). That is eight times as large,
 * lies on disk in random order, and is not cached: batches touch only the newest segment.
 *
 * The pages of a segment are a chain. Each has all fingerprints of some parts of the index in
 * memory, and names the part with which the next page begins. What must hold: a page lacks no
 * fingerprint. So it is made only by an owner that has read all ids, of a segment that is written
 * no more; and it names the turn of its table, in which alone it is valid.
 */
import type { Part } from '../../connections/postgres/flight.ts'
import { pause } from '../../std/backoff.ts'
import { partCount } from '../fingerprints.ts'
import * as sql from './outcome-statements.ts'
import type { PostgresOutcomes, Segment } from './outcomes.ts'
import { type LocatorSource, persistently } from './read-locators.ts'
import { turnName } from './turns.ts'

/** A page ends with the part that brings it to so many fingerprints: its commit takes as long as a batch. */
const pageIdsMin = 16_384
const pagePauseMs = 10

export interface PageParts extends Omit<LocatorSource, 'participant'> {
  readonly outcomes: PostgresOutcomes
  /** One commit of its own. */
  readonly write: (statements: readonly Part[]) => Promise<void>
}

/** Until no segment lacks its pages. Rejects only when home is closed, or has failed. */
export async function writePages(parts: PageParts): Promise<void> {
  const { outcomes, hold } = parts
  for (let segment = outcomes.withoutPages(hold.now.turns); segment !== null; segment = outcomes.withoutPages(hold.now.turns)) {
    await writeChain(parts, segment)
    segment.hasPages = true
  }
}

async function writeChain(parts: PageParts, segment: Segment): Promise<void> {
  const { identity, outcomes, hold, life, write } = parts
  const turn = turnName(identity, hold.now.turns, segment.table)
  for (let next = 0; next < partCount; await pause(pagePauseMs, life.signal)) {
    const part = next
    const fingerprints: number[] = []
    while (next < partCount && fingerprints.length < pageIdsMin) {
      await life.during(new Promise(setImmediate))
      if (!outcomes.has(segment)) return
      next = outcomes.list(segment, next, fingerprints)
    }
    const page = sql.replacePage({ ...segment, turn, part }, next, fingerprints)
    await persistently(parts, 'The fingerprints of ids cannot be written, so the next owner will be slow for longer', () => write(page))
  }
}
