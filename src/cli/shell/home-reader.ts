/**
 * Reads dead letters and outcomes directly from the home database in a data directory. The access is read-only, and
 * works when no node is running.
 */
import { statSync } from 'node:fs'
import type { DeadLetter, StoredOutcome } from '../../home/contract.ts'
import type { ReadOnlyHome } from '../../home/sqlite/read-only-home.ts'
import { type DeadLetterReader, readDeadLetters } from '../../link/dead-letters/inspect.ts'
import { scopedId } from '../../owner/outcome.ts'
import type { DeadItem } from '../../queue/outbox/feed-contract.ts'
import { CliError, exitCodes } from './exit-codes.ts'
import { requireReadable, requireReadableData } from './file-permissions.ts'

interface HomeReader {
  deadLetters(after: number, limit: number): DeadLetter[]
  deadEvents(after: number, limit: number): DeadItem[]
  outcome(id: string): StoredOutcome | null
  /** Returns the position of the waiting command with this id, or null if there is no such command. */
  waitingPosition(id: string): number | null
  close(): void
}

export function localDeadLetters(dataDir: string): DeadLetterReader {
  return readDeadLetters({
    deadLetters: ({ after, limit }) => withReader(dataDir, (reader) => reader.deadLetters(after, limit)),
    deadEvents: ({ after, limit }) => withReader(dataDir, (reader) => reader.deadEvents(after, limit)),
    async deadLetter(position) {
      const [found] = await withReader(dataDir, (reader) => reader.deadLetters(position - 1, 1))
      if (found?.position === position) return found
      const message = `There is no dead letter at position ${position}.`
      throw new CliError(exitCodes.failed, 'dead-letter-unknown', message, 'List them: headrace dlq ls.')
    },
  })
}

/**
 * Returns the command's stored outcome, or a document with the status 'pending' if the command is still waiting.
 * Returns null if the id is unknown.
 */
export async function localOutcome(dataDir: string, command: string, tenant: string, id: string): Promise<unknown> {
  const scoped = scopedId(command, tenant, id)
  const query = (reader: HomeReader): unknown => {
    const outcome = reader.outcome(scoped)
    if (outcome !== null) return JSON.parse(outcome.body)
    const position = reader.waitingPosition(scoped)
    return position === null ? null : { id, command, status: 'pending', position }
  }
  return withReader(dataDir, query, true)
}

/**
 * Returns the path of the SQLite file that is home. `data` is either a data directory or the file itself. Throws
 * 'data-missing' if there is no home, and 'data-ambiguous' if there are several.
 */
export async function findHomeFile(data: string): Promise<string> {
  requireReadable(data)
  const { homesIn, readHomeSummary } = await import('../../home/sqlite/read-only-home.ts')
  const [home, ...others] = homesIn(data)
  if (home !== undefined && others.length === 0) return home
  if (home !== undefined)
    throw new CliError(
      exitCodes.usage,
      'data-ambiguous',
      `${data} has the data of several apps: ${[home, ...others].join(', ')}.`,
      'Specify one of these files instead of the directory.',
    )
  requireReadableData(data)
  const [moved] = homesIn(data, true)
  if (moved !== undefined)
    throw new CliError(
      exitCodes.usage,
      'data-missing',
      `The home in ${moved} has moved to PostgreSQL${readHomeSummary(moved, true)?.move === 'closed' ? ', unless its move was interrupted' : ''}.`,
      'A home in PostgreSQL is backed up with its database, and read through a running node. headrace migrate finishes an interrupted move.',
    )
  const journal = await openLegacyJournal(data)
  journal?.close()
  if (journal !== null)
    throw new CliError(
      exitCodes.usage,
      'data-missing',
      `${data} has the journal of an earlier version, and no home yet.`,
      'Start the app once to import the journal. To keep the data as it is now, copy the directory while no node runs.',
    )
  throw new CliError(
    exitCodes.usage,
    'data-missing',
    `No database in ${data} is the home of an app.`,
    "Specify the SQLite file that is the app's home, or its directory. A home in PostgreSQL is backed up with its database.",
  )
}

async function withReader<Result>(data: string, query: (reader: HomeReader) => Result, forOutcomes = false): Promise<Result> {
  requireReadable(data)
  const reader = (await openLegacyJournal(data)) ?? (await openHomeReader(data, forOutcomes))
  try {
    return query(reader)
  } finally {
    reader.close()
  }
}

async function openHomeReader(data: string, forOutcomes: boolean): Promise<HomeReader> {
  const path = await findHomeFile(data)
  const { openHomeReadOnly } = await import('../../home/sqlite/read-only-home.ts')
  const { records, close } = openHomeReadOnly(path, forOutcomes) as ReadOnlyHome
  return {
    deadLetters: (after, limit) => records.dead.list(after, limit),
    deadEvents: (after, limit) => records.events.listDead(after, limit),
    outcome: (id) => records.outcomes.find([id]).get(id) ?? null,
    waitingPosition: (id) => records.commands.find(id)?.position ?? null,
    close,
  }
}

/**
 * Opens the journal, in which the first release of Headrace stored its state. Returns null if there is no journal to
 * import, or if a home in the directory has already accepted a command.
 */
async function openLegacyJournal(data: string): Promise<HomeReader | null> {
  const [{ readHomeSummary, homesIn }, { openPendingJournal }] = await Promise.all([
    import('../../home/sqlite/read-only-home.ts'),
    import('../../home/journal/open.ts'),
  ])
  const journal =
    statSync(data, { throwIfNoEntry: false })?.isDirectory() === true && !homesIn(data).some((path) => readHomeSummary(path)?.isUsed)
      ? openPendingJournal(data)
      : null
  if (journal === null) return null
  return {
    deadLetters: (after, limit) => [...journal.deadLetters(after, limit)].flat(),
    deadEvents: () => [],
    outcome: (id) => journal.outcome(id),
    waitingPosition: (id) => journal.waiting(id),
    close: () => journal.close(),
  }
}
