/**
 * Loads the fingerprints of one segment of an outcome table (see outcomes.ts), while the new owner is already applying
 * batches. Reads the saved fingerprints (saved-id-fingerprints.ts) if they exist, and the table's index otherwise.
 * Failed reads are retried indefinitely.
 */
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Row } from '../../databases/contract.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { notify } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { retry } from '../../std/async/retry.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { shardCount, shardOf } from '../fingerprint-index.ts'
import type { FencedWriter } from './fenced-writer.ts'
import * as sql from './outcome-statements.ts'
import type { ReadLocators, Segment } from './outcomes.ts'
import { hasPages, cycleName } from './table-rotation.ts'

/**
 * The number of index entries per query grows while queries are fast. It starts low, because each row that has not been
 * vacuumed yet may cost a disk read.
 */
const locatorsMin = 256
const locatorsMax = 32_768
const quickMs = 50
const slowMs = 250
const retryBaseMs = 50
const retryMsMax = 5_000
const attemptsBeforeWarning = 8

export interface LocatorSource {
  readonly app: string
  readonly identity: string
  readonly participant: PostgresParticipant
  readonly writer: FencedWriter
  readonly lifetime: Lifetime
}

/** The home whose fingerprints are loaded. It may be a sealed home, which has no writer of its own. */
interface ReadSource extends Pick<LocatorSource, 'app' | 'identity' | 'lifetime'> {
  readonly participant: Pick<PostgresParticipant, 'name' | 'query'>
  readonly writer: { readonly row: Pick<FencedWriter['row'], 'owner' | 'rotation'>; readonly hasFailed: boolean }
}

/** Retries until home is closed or has failed. `problem` is the warning to log if the failures persist. */
export function retryUntilClosed<T>(
  { app, writer, lifetime }: Pick<ReadSource, 'app' | 'writer' | 'lifetime'>,
  problem: string,
  call: () => Promise<T>,
): Promise<T> {
  const shouldRetry = (error: unknown, attempts: number): boolean => {
    if (lifetime.isClosed || writer.hasFailed) return false
    if (attempts === attemptsBeforeWarning) notify(app, 'warn', `${problem}: ${errorMessage(error)}`)
    return true
  }
  return retry(call, { shouldRetry, signal: lifetime.signal, baseMs: retryBaseMs, maxMs: retryMsMax })
}

/** The returned function rejects only if home is closed or has failed. */
export function locatorReader(source: ReadSource): ReadLocators {
  const { identity, participant, writer, lifetime } = source
  let limit = locatorsMin

  /** Retries the statement. Returns an empty row if the fingerprints are no longer wanted. */
  function queryRow(isWanted: () => boolean, statement: () => PipelineStatement): Promise<Row> {
    lifetime.throwIfClosed()
    return retryUntilClosed(
      source,
      'The ids stored in home cannot be loaded, so for now each new command needs a lookup in home',
      async () => {
        if (!isWanted()) return {}
        try {
          const row = (await participant.query([statement()]))[0]?.rows[0]
          // Accept the result only if the server lists this process as home's owner. Such a server has everything that was
          // written before the takeover, but a lagging replica may not.
          if (row?.['owner'] === writer.row.owner) return row
          throw new HeadraceError('engine-unavailable', `PostgreSQL '${participant.name}' reports another owner.`)
        } catch (error) {
          limit = locatorsMin
          throw error
        }
      },
    )
  }

  /** The saved pages cover the shards of the index in order. Returns the first shard that no valid page covers. */
  async function fromPages(segment: Segment, isWanted: () => boolean, onFingerprint: sql.OnFingerprint): Promise<number> {
    const { rotation } = writer.row
    if (!hasPages(rotation, segment.table, segment.segment)) return 0
    const cycle = cycleName(identity, rotation, segment.table)
    for (let shard = 0; shard < shardCount;) {
      const key = { ...segment, cycle, shard }
      const next = sql.decodePage(key, await queryRow(isWanted, () => sql.pageAt(key)), onFingerprint)
      if (next === null) return shard
      shard = next
    }
    return shardCount
  }

  const fromIndex: ReadLocators = async ({ table, segment }, isWanted, onFingerprint) => {
    for (let after = sql.locatorOf(segment, 0) - 1; after < sql.locatorOf(segment + 1, 0);) {
      const startedAt = performance.now()
      const { last, locators } = await queryRow(isWanted, () => sql.locatorsAfter(table, after, limit))
      if (last == null) return
      const ms = performance.now() - startedAt
      if (ms < quickMs) limit = Math.min(locatorsMax, limit * 2)
      else if (ms > slowMs) limit = Math.max(locatorsMin, limit / 2)
      sql.decodeLocators(String(locators), segment, onFingerprint)
      after = Number(last)
    }
  }

  return async (segment, isWanted, onFingerprint) => {
    const firstMissing = await fromPages(segment, isWanted, onFingerprint)
    if (firstMissing === shardCount) return
    await fromIndex(segment, isWanted, (high, low) => {
      if (shardOf(low) >= firstMissing) onFingerprint(high, low)
    })
  }
}
