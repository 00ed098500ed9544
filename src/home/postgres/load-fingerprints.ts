/** Reads the fingerprints of a segment for a new owner, beside its batches: from its pages (id-pages.ts), or else from the index. It never gives up. */
import type { Part } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { insist } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { partCount, partOf } from '../fingerprints.ts'
import type { Hold } from './fenced-writer.ts'
import * as sql from './outcome-statements.ts'
import type { ReadLocators, Segment } from './outcomes.ts'
import { hasPages, turnName } from './table-rotation.ts'

/** Locators of one read of the index. They grow while reads are quick: a row that was not vacuumed yet may cost a read of the disk. */
const locatorsMin = 256
const locatorsMax = 32_768
const quickMs = 50
const slowMs = 250
const retryBaseMs = 50
const retryMsMax = 5_000
/** The log tells of a call that has failed so often in a row. */
const triesUntold = 8

export interface LocatorSource {
  readonly app: string
  readonly identity: string
  readonly participant: PostgresParticipant
  readonly hold: Hold
  readonly life: Lifetime
}

/** Tries until home is closed, or has failed. `trouble` is what the log says when that lasts. */
export function persistently<T>(
  { app, hold, life }: Pick<LocatorSource, 'app' | 'hold' | 'life'>,
  trouble: string,
  call: () => Promise<T>,
): Promise<T> {
  const passes = (error: unknown, tries: number): boolean => {
    if (life.isOver || hold.hasFailed) return false
    if (tries === triesUntold) tell('headrace:notice', () => ({ app, level: 'warn', message: `${trouble}: ${errorMessage(error)}` }))
    return true
  }
  return insist(call, { passes, signal: life.signal, baseMs: retryBaseMs, maxMs: retryMsMax })
}

/** What it returns rejects only when home is closed, or has failed. */
export function locatorReader(source: LocatorSource): ReadLocators {
  const { identity, participant, hold, life } = source
  let limit = locatorsMin

  /** The row of the statement; an empty one when the segment is not wanted any more. */
  function ask(isWanted: () => boolean, statement: () => Part): Promise<Row> {
    life.check()
    return persistently(source, 'The ids stored in home cannot be loaded, so for now each new command needs a lookup in home', async () => {
      if (!isWanted()) return {}
      try {
        const row = (await participant.ask([statement()]))[0]?.rows[0]
        // A server that knows of this owner has all that was written before it. One that was behind may not.
        if (row?.['owner'] === hold.now.owner) return row
        throw new HeadraceError('engine-unavailable', `PostgreSQL '${participant.name}' reports another owner.`)
      } catch (error) {
        limit = locatorsMin
        throw error
      }
    })
  }

  /** Returns the first part that the pages do not have. */
  async function fromPages(segment: Segment, isWanted: () => boolean, take: sql.Take): Promise<number> {
    const { turns } = hold.now
    if (!hasPages(turns, segment.table, segment.segment)) return 0
    const turn = turnName(identity, turns, segment.table)
    for (let part = 0; part < partCount; ) {
      const key = { ...segment, turn, part }
      const next = sql.takePage(key, await ask(isWanted, () => sql.pageAt(key)), take)
      if (next === null) return part
      part = next
    }
    return partCount
  }

  const fromIndex: ReadLocators = async ({ table, segment }, isWanted, take) => {
    for (let after = sql.locatorOf(segment, 0) - 1; after < sql.locatorOf(segment + 1, 0); ) {
      const startedAt = performance.now()
      const { last, locators } = await ask(isWanted, () => sql.locatorsAfter(table, after, limit))
      if (last == null) return
      const ms = performance.now() - startedAt
      if (ms < quickMs) limit = Math.min(locatorsMax, limit * 2)
      else if (ms > slowMs) limit = Math.max(locatorsMin, limit / 2)
      sql.takeLocators(String(locators), segment, take)
      after = Number(last)
    }
  }

  return async (segment, isWanted, take) => {
    const lacking = await fromPages(segment, isWanted, take)
    if (lacking === partCount) return
    await fromIndex(segment, isWanted, (high, low) => {
      if (partOf(low) >= lacking) take(high, low)
    })
  }
}
