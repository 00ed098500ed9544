/**
 * Fills a home with blocked keys, parked commands and events by committing them directly. This is much faster than
 * running commands that fail.
 */
import { randomUUID } from 'node:crypto'
import type { BatchRecord, HomeOptions } from '../../src/home/contract.ts'
import { commitOf, deadLetterOf, entryOf, outcomeOf } from './home/harness.ts'
import { openHome } from '../../src/home/open.ts'

const keysPerCommit = 1_000

export interface Backlogs {
  /** The number of keys. Each key is blocked by a dead letter. */
  readonly keys: number
  /** The number of parked commands per key. One unpublished event is also stored for each parked command. */
  readonly behindEach: number
  readonly command: string
  readonly topic: string
}

export async function fillBacklogs(
  location: Pick<HomeOptions, 'app' | 'dataDir' | 'databases' | 'home'>,
  backlogs: Backlogs,
): Promise<void> {
  const home = await openHome({
    ...location,
    queue: null,
    databaseWaitMs: 30_000,
    statementTimeoutMs: 60_000,
    outcomeRetentionMs: 86_400_000,
  })
  try {
    // Interleave the keys, so that the commands of one key are stored far apart, as they are when they arrive over time.
    for (let round = 0; round <= backlogs.behindEach; round++)
      for (let firstKey = 0; firstKey < backlogs.keys; firstKey += keysPerCommit) await commitOf(home, recordOf(backlogs, round, firstKey))
  } finally {
    await home.close()
  }
}

/**
 * Builds the batch record of one commit. Round 0 contains the dead letters, and later rounds contain the parked
 * commands and the events.
 */
function recordOf({ keys, behindEach, command, topic }: Backlogs, round: number, firstKey: number): Partial<BatchRecord> {
  const entries = Array.from({ length: Math.min(keysPerCommit, keys - firstKey) }, (_, index) =>
    entryOf(round * keys + firstKey + index + 1, { key: `blocked-${firstKey + index}`, command, id: `${command}/default/${randomUUID()}` }),
  )
  const position = (behindEach + 1) * keys
  if (round > 0) {
    const events = entries.map(({ key, id, input, acceptedAt }) => ({ topic, key, id, headers: '{}', body: input, at: acceptedAt }))
    return { position, parked: entries, events }
  }
  return {
    position,
    dead: entries.map((entry) => deadLetterOf(entry, true)),
    outcomes: entries.map((entry) => outcomeOf(entry, 'failed')),
    blocked: entries.map(({ key }) => ({ key, retryAt: null })),
  }
}
