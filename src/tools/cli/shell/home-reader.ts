/**
 * Reads dead letters and outcomes directly from the home database in a data directory. The access is read-only, and
 * works when no node is running. If the app has partitions, all of their homes are read.
 */
import { statSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import { partitionOfValue } from '../../../app/routing.ts'
import type { DeadLetter, StoredOutcome } from '../../../home/contract.ts'
import { partitionFolderOf, partitionFoldersIn } from '../../../home/sqlite/partition-layout.ts'
import type { ReadOnlyHome } from '../../../home/sqlite/read-only-home.ts'
import type { CommandAddress } from '../../../link/contract.ts'
import { type DeadLetterReader, readDeadLetters } from '../../../operate/dead-letters/inspect.ts'
import { scopedId } from '../../../owner/outcome.ts'
import type { DeadItem } from '../../../components/queue/outbox/feed-contract.ts'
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

/** Reads one home, which is partition `index` of `count`. */
type Query<Result> = (reader: HomeReader, index: number, count: number) => Result

export function localDeadLetters(dataDir: string): DeadLetterReader {
  const merge = async <Item extends { readonly position: number }>(limit: number, query: Query<Item[]>): Promise<Item[]> =>
    (await fromEachHome(dataDir, query))
      .flat()
      .sort((a, b) => a.position - b.position)
      .slice(0, limit)
  return readDeadLetters({
    deadLetters: ({ after, limit }) => merge(limit, (reader) => reader.deadLetters(after, limit)),
    // Each home numbers its own events, so the position of a dead event must also name its partition.
    deadEvents: ({ after, limit }) =>
      merge(limit, (reader, index, count) =>
        reader.deadEvents(Math.floor((after - index) / count), limit).map((item) => ({ ...item, position: item.position * count + index })),
      ),
    async deadLetter(position) {
      const [found] = await merge(1, (reader) => reader.deadLetters(position - 1, 1))
      if (found?.position === position) return found
      const message = `There is no dead letter at position ${position}.`
      throw new CliError(exitCodes.failed, 'dead-letter-unknown', message, 'List them: headrace dlq ls.')
    },
  })
}

/**
 * Returns the command's stored outcome, or a document with the status 'pending' if the command is still waiting.
 * Returns null if the id is unknown. Throws 'data-ambiguous' if several partitions have the id, and there is no routing value.
 */
export async function localOutcome(dataDir: string, { command, tenant, id, routingValue }: CommandAddress): Promise<unknown> {
  const scoped = scopedId(command, tenant, id)
  const query: Query<unknown> = (reader, index, count) => {
    if (routingValue !== undefined && partitionOfValue(routingValue, count) !== index) return null
    const outcome = reader.outcome(scoped)
    if (outcome !== null) return JSON.parse(outcome.body)
    const position = reader.waitingPosition(scoped)
    return position === null ? null : { id, command, status: 'pending', position }
  }
  const found = (await fromEachHome(dataDir, query, true)).filter((each) => each !== null)
  if (found.length <= 1) return found[0] ?? null
  throw new CliError(exitCodes.usage, 'data-ambiguous', `${found.length} partitions have a command with this id.`, 'Add --routing-value.')
}

/**
 * Returns the path of the SQLite file that is home, or the homes of all partitions in order. `data` is a data directory
 * or a home file. One partition stands for all partitions of its app. Throws 'data-missing' if a home is missing, and
 * 'data-ambiguous' if the directory has several apps.
 */
export async function findHomeFiles(data: string): Promise<string[]> {
  const home = await findAnyHome(data)
  const { readHomeSummary } = await import('../../../home/sqlite/read-only-home.ts')
  const count = readHomeSummary(home)?.partitions
  if (count === undefined) return [home]
  return Array.from({ length: count }, (_, index) => {
    const path = join(partitionFolderOf(dirname(dirname(resolve(home))), index), basename(home))
    requireReadable(path)
    if (readHomeSummary(path)?.partitions === count) return path
    const message = `The app has ${count} partitions, but ${path} is missing or damaged.`
    throw new CliError(exitCodes.usage, 'data-missing', message, 'Put the file back, or restore all partitions from one backup.')
  })
}

async function findAnyHome(data: string): Promise<string> {
  requireReadable(data)
  const { homesIn, readHomeSummary } = await import('../../../home/sqlite/read-only-home.ts')
  // The import replaces a home that has accepted no command.
  const isDirectory = statSync(data, { throwIfNoEntry: false })?.isDirectory() === true
  if (isDirectory && !homesIn(data).some((path) => readHomeSummary(path)?.isUsed)) await refusePendingJournal(data)
  const partitions = partitionFoldersIn(data)
    .flatMap((folder) => homesIn(join(data, folder)))
    .filter((path) => readHomeSummary(path)?.partitions !== undefined)
  const [home, ...others] = [...homesIn(data), ...new Map(partitions.map((path) => [basename(path), path])).values()]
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
  throw new CliError(
    exitCodes.usage,
    'data-missing',
    `No database in ${data} is the home of an app.`,
    "Specify the SQLite file that is the app's home, or its directory. A home in PostgreSQL is backed up with its database.",
  )
}

async function fromEachHome<Result>(data: string, query: Query<Result>, forOutcomes = false): Promise<Result[]> {
  const homes = await findHomeFiles(data)
  const results: Result[] = []
  for (const [index, path] of homes.entries()) {
    const reader = await openHomeReader(path, forOutcomes)
    try {
      results.push(query(reader, index, homes.length))
    } finally {
      reader.close()
    }
  }
  return results
}

async function openHomeReader(path: string, forOutcomes: boolean): Promise<HomeReader> {
  const { openHomeReadOnly } = await import('../../../home/sqlite/read-only-home.ts')
  const { records, close } = openHomeReadOnly(path, forOutcomes) as ReadOnlyHome
  return {
    deadLetters: (after, limit) => records.dead.list(after, limit),
    deadEvents: (after, limit) => records.events.listDead(after, limit),
    outcome: (id) => records.outcomes.find([id]).get(id) ?? null,
    waitingPosition: (id) => records.commands.find(id)?.position ?? null,
    close,
  }
}

/** Throws 'data-missing' if the directory has a journal of version 0.1.0 that no home has imported yet. */
export async function refusePendingJournal(dataDir: string): Promise<void> {
  const journal = (await import('../../../home/journal/open.ts')).openPendingJournal(dataDir)
  if (journal === null) return
  journal.close()
  throw new CliError(
    exitCodes.usage,
    'data-missing',
    `${dataDir} has the journal of an earlier version, which no home has imported yet.`,
    'Start the app once to import the journal. To keep the data as it is now, copy the directory while no node runs.',
  )
}
