/**
 * Writes a whole home into a PostgreSQL database, in one transaction and one page at a time. The contents come from a
 * home in a file (move.ts), or from the journal of version 0.1.0 (../journal/import-into-postgres.ts).
 *
 * The new home takes the identity of its source. The caller holds the source's lock, and has claimed the database under
 * that identity, so no node can create another home there meanwhile.
 */
import { randomBytes } from 'node:crypto'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { Decision, PartitionEpoch } from '../../databases/participant-contract.ts'
import { holdEpochLock, lockIdOf } from '../../databases/postgres/epoch-locks.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { decisionPart, raiseEpochsPart } from '../../databases/postgres/system-tables/statements.ts'
import type { BlockedKey, DeadLetter, Entry, HomeOptions, QueuedEvent, StoredOutcome } from '../contract.ts'
import { createFingerprinter } from '../fingerprint-index.ts'
import type { FollowUpSummary, StoredFollowUp } from '../follow-up-contract.ts'
import * as followUpSql from '../postgres/follow-up-statements.ts'
import { serverEpochsPerEpoch } from '../postgres/home.ts'
import { insertOutcomes, locatorOf } from '../postgres/outcome-statements.ts'
import * as sql from '../postgres/statements.ts'
import { initialRotation, lastSegment, rotateIfDue, withOutcomes } from '../postgres/table-rotation.ts'
import { deploymentOf, retryWhileUnavailable } from '../servers/recovery.ts'
import { readExistingHome } from './existing-home.ts'

const pageMsMax = 60_000
const pageRowsMax = 1_000
/**
 * How far the new home's epoch is ahead of its source's. A copy of the source raises its own epoch at every refused
 * start, and would need millions of starts to catch up. The second term keeps the new home ahead in the keys of
 * advisory locks too, which wrap around (databases/postgres/epoch-locks.ts).
 */
const epochLead = 2 ** 24 + 2 ** 13

/** The contents of a home. Each iterable yields pages of a bounded size. */
export interface HomeContents extends Pick<sql.HomeRow, 'epoch' | 'batch' | 'position' | 'openMs' | 'tried' | 'closed'> {
  readonly identity: string
  readonly queue: string | null
  /** The outcomes, oldest first. No outcome of a page was decided later than the page's `openMs`. */
  readonly outcomes: Iterable<{ readonly outcomes: readonly StoredOutcome[]; readonly openMs: number }>
  commands(parked: boolean): Iterable<readonly Entry[]>
  readonly blockedKeys: readonly Omit<BlockedKey, 'parked'>[]
  readonly deadLetters: Iterable<readonly DeadLetter[]>
  readonly events: Iterable<readonly QueuedEvent[]>
  readonly decisions: readonly Decision[]
  readonly positions?: string | null
  readonly followUps?: Pick<FollowUpSummary, 'schedules' | 'location'> & { readonly pages: Iterable<readonly StoredFollowUp[]> }
}

export interface WriteSteps {
  /** Called after each page, with the number of its rows. */
  betweenPages(rows: number): Promise<void>
  /** Called last before the commit. Must ensure that no node starts on the source again. No copy of the source reaches `epoch`. */
  close(epoch: PartitionEpoch): Promise<void>
}

/** Does not throw if the commit has succeeded, unless the app is stopping or the server stays unavailable. */
export async function writeHome(
  participant: PostgresParticipant,
  contents: HomeContents,
  options: HomeOptions,
  steps: WriteSteps,
): Promise<void> {
  try {
    await write(participant, contents, options, steps)
  } catch (error) {
    if (options.stopping?.aborted === true) throw error
    // The response to the commit may have been lost. Or an earlier process was killed, and its commit has completed since.
    const deadline = performance.now() + options.databaseWaitMs
    if ((await retryWhileUnavailable(() => readExistingHome(participant), deadline, options))?.identity !== contents.identity) throw error
  }
}

async function write(participant: PostgresParticipant, contents: HomeContents, options: HomeOptions, steps: WriteSteps): Promise<void> {
  const { identity, batch, position, openMs, tried, closed } = contents
  const epoch = Math.ceil(contents.epoch / serverEpochsPerEpoch) + epochLead
  const row: sql.HomeRow = { owner: identity, epoch, batch, position, openMs, rotation: initialRotation, tried, closed }
  // Terminate the session of any previous attempt. After a power cut, the server keeps that session open for hours. The lock on
  // the source proves that the previous process is dead.
  const lock = lockIdOf(identity)
  await participant.terminateOlderSessions(lock, epoch)
  const branch = await participant.begin({
    gid: 'home',
    statementTimeoutMs: pageMsMax,
    lockTimeoutMs: options.statementTimeoutMs,
    ...(options.stopping === undefined ? {} : { signal: options.stopping }),
  })
  const writePage = async (rows: number, ...parts: PipelineStatement[]): Promise<void> => {
    await branch.query(parts)
    await steps.betweenPages(rows)
  }
  try {
    const secret = randomBytes(32).toString('base64url')
    await branch.query([holdEpochLock(lock, epoch - 1), sql.insertHome(options.app, identity, secret, '', row, contents.queue)])
    // Fill the outcome tables as an owner would have filled them, so that each id keeps its age.
    const fingerprintOf = createFingerprinter(identity)
    let { rotation } = row
    for (const { outcomes, openMs: decidedMs } of contents.outcomes) {
      rotation = withOutcomes(rotateIfDue(rotation, decidedMs, options.outcomeRetentionMs) ?? rotation, outcomes.length, decidedMs)
      const locators = outcomes.map(({ id }) => locatorOf(lastSegment(rotation), fingerprintOf(id)))
      await writePage(outcomes.length, insertOutcomes(rotation.current, outcomes, locators))
    }
    for (const parked of [false, true])
      for (const page of contents.commands(parked)) await writePage(page.length, sql.insertCommands(page, parked))
    for (const page of contents.deadLetters) await writePage(page.length, sql.insertDeadLetters(page))
    for (const page of contents.events) await writePage(page.length, sql.reinsertEvents(page))
    for (const page of contents.followUps?.pages ?? []) await writePage(page.length, followUpSql.insertFollowUps(page))
    for (const page of pagesOf(contents.blockedKeys)) await branch.query([sql.blockKeys(page)])
    for (const page of pagesOf(contents.decisions)) await branch.query(page.map(decisionPart))
    await branch.query([sql.advanceHome(row, { ...row, rotation }), ...stateParts(contents)])
    const fence = { deployment: deploymentOf(identity), partition: 0, epoch: epoch * serverEpochsPerEpoch }
    await steps.close(fence)
    await branch.commitWith([raiseEpochsPart([fence])])
  } catch (error) {
    await branch.abort()
    throw error
  }
}

function stateParts({ positions = null, followUps }: HomeContents): PipelineStatement[] {
  const { schedules = null, location } = followUps ?? {}
  return [
    ...(positions === null ? [] : [sql.savePositions(positions)]),
    ...(schedules === null ? [] : [followUpSql.saveSchedules(schedules)]),
    ...(location === 'original' ? [followUpSql.saveLocation()] : location === 'copy' ? [followUpSql.markAsCopy()] : []),
  ]
}

function* pagesOf<T>(items: readonly T[]): Generator<T[]> {
  for (let start = 0; start < items.length; start += pageRowsMax) yield items.slice(start, start + pageRowsMax)
}
