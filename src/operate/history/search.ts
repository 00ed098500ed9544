/**
 * Searches the latest commands. A page is made of a few *steps*, each of which reads a bounded part of home. The place at
 * which a search continues names its phase:
 *
 *   p<position>   the commands that have a key, by position: waiting commands, dead letters and remembered commands
 *   o<place>      the stored outcomes, from a place that home defines
 *
 *   filter            what is searched
 *   key               waiting commands, dead letters and remembered commands
 *   status 'waiting'  waiting commands
 *   status 'failed'   dead letters, and then the outcomes of the failed commands whose dead letters were dropped
 *   any other         outcomes
 *
 * With an id and without a key, the first page also looks the id up in home's index, under each command name. That page
 * has all of these commands, even if they exceed its limit. The same holds for the commands that `overlooked` adds.
 */
import type { Entry, Home } from '../../home/contract.ts'
import type { SearchPage } from '../../home/history-contract.ts'
import { invalidPlaceError, matchesId, parsePlace } from '../../home/history-search.ts'
import type { CommandFilter, CommandPage, CommandSummary } from '../../link/history-contract.ts'
import type { Backlog } from '../../owner/backlog/backlog.ts'
import { scopedId } from '../../owner/outcome.ts'
import type { RecentCommands } from './recent-commands.ts'
import {
  confirmedByHome,
  lookUpOutcomes,
  summaryOfDeadLetter,
  summaryOfOutcome,
  summaryOfWaiting,
  withDetails,
  withoutDuplicates,
} from './summaries.ts'
import { endOfTurn } from '../../std/async/coalescer.ts'

const stepsMax = 4
const rememberedMax = 200

export interface SearchDependencies {
  readonly home: Home
  readonly backlog: Pick<Backlog, 'entriesInMemory'>
  readonly recent: RecentCommands
  readonly commandNames: readonly string[]
}

type Step<Place> = SearchPage<CommandSummary, Place>
const nothing: Step<never> = { found: [], scanned: 0, older: null }

export async function searchCommands(dependencies: SearchDependencies, filter: CommandFilter): Promise<CommandPage> {
  const { key, status, before, limit } = filter
  const indexedIds = indexedIdsOf(dependencies, filter)
  const found = before === undefined && indexedIds.length > 0 ? await searchId(dependencies, filter, indexedIds) : []
  const startsByPosition = key !== undefined || status === 'waiting' || status === 'failed'
  let place: string | null = before ?? (startsByPosition ? `p${Number.MAX_SAFE_INTEGER}` : 'o')
  let scanned = found.length
  for (let steps = 0; place !== null && found.length < limit && steps < stepsMax; steps++) {
    if (steps > 0) await endOfTurn()
    const step: Step<string> = await takeStep(dependencies, { ...filter, limit: limit - found.length }, place)
    found.push(...step.found.filter(({ ref }) => !indexedIds.includes(ref)))
    scanned += step.scanned
    place = step.older
  }
  if (before === undefined && !startsByPosition && place !== null) found.push(...(await overlooked(dependencies, filter, found)))
  const commands = withDetails(withoutDuplicates(found), dependencies.recent)
  // The commands of a key keep their order of position, because a waiting command may be older than a finished one.
  if (key === undefined) commands.sort((a, b) => b.at - a.at || b.position - a.position)
  return { commands, scanned, older: place }
}

/**
 * Returns the remembered commands that belong on a first page and are missing from it. Home does not always store
 * outcomes in order of time: PostgreSQL fills old blocks after a vacuum, and the expiry copies the outcomes of dead letters.
 */
async function overlooked(
  { home, recent }: SearchDependencies,
  filter: CommandFilter,
  page: readonly CommandSummary[],
): Promise<CommandSummary[]> {
  const listed = new Set(page.map(({ position }) => position))
  const since = page.length < filter.limit ? 0 : Math.min(...page.map(({ at }) => at))
  const missing = recent.latest(filter.limit).filter(({ id, position }) => !listed.has(position) && matchesId(filter, id))
  return (await confirmedByHome(home, missing)).filter((summary) => summary.at > since && matches(filter, summary))
}

function indexedIdsOf({ commandNames }: SearchDependencies, { command, tenant = 'default', id, key }: CommandFilter): string[] {
  if (id === undefined || key !== undefined) return []
  return (command === undefined ? commandNames : [command]).map((name) => scopedId(name, tenant, id))
}

const matches = (filter: CommandFilter, { ref, status }: CommandSummary): boolean =>
  (filter.status ?? status) === status && matchesId(filter, ref)

/** Looks up the scoped ids. The newest waiting commands are searched too, because they may belong to any tenant. */
async function searchId({ home, backlog }: SearchDependencies, filter: CommandFilter, ids: readonly string[]): Promise<CommandSummary[]> {
  const inMemory = backlog.entriesInMemory(({ id }) => id.endsWith(`/${filter.id}`))
  const newest = filter.status === undefined ? (await home.history.waiting({ before: Number.MAX_SAFE_INTEGER })).found : []
  const waiting = [...inMemory, ...newest, ...(await home.history.waitingWithIds(ids))].map(summaryOfWaiting)
  return withoutDuplicates([...waiting, ...(await lookUpOutcomes(home, ids))]).filter((summary) => matches(filter, summary))
}

async function takeStep(dependencies: SearchDependencies, filter: CommandFilter, place: string): Promise<Step<string>> {
  const { key, status } = filter
  if (place.startsWith('p')) {
    const step = await stepByPosition(dependencies, filter, parsePlace(place.slice(1), 1)[0] as number)
    const nextPhase = status === 'failed' && key === undefined ? 'o' : null
    return { ...step, older: step.older === null ? nextPhase : `p${step.older}` }
  }
  if (!place.startsWith('o') || status === 'waiting' || key !== undefined) throw invalidPlaceError()
  const { home } = dependencies
  const { found, scanned, older } = await home.history.outcomes({ ...filter, status, before: place.slice(1) || undefined })
  const listed = status === 'failed' && found.length > 0 ? await home.deadLetterBytes(found.map(({ position }) => position)) : null
  const summaries = found.filter(({ position }) => listed?.has(position) !== true).map(summaryOfOutcome)
  return { found: summaries, scanned, older: older === null ? null : `o${older}` }
}

/** Merges several sources. Their pages are complete only down to the highest position at which one of them has stopped. */
async function stepByPosition(dependencies: SearchDependencies, filter: CommandFilter, before: number): Promise<Step<number>> {
  const { history } = dependencies.home
  const { key, status, limit } = filter
  const wantsWaiting = (status ?? 'waiting') === 'waiting'
  const isWanted = (entry: Entry): boolean => entry.position < before && (key ?? entry.key) === entry.key && matchesId(filter, entry.id)
  const inMemory = wantsWaiting ? dependencies.backlog.entriesInMemory(isWanted).sort((a, b) => b.position - a.position) : []
  const waiting = wantsWaiting ? await history.waiting({ before, key }) : null
  const dead = (status ?? 'failed') === 'failed' ? await history.deadLetters({ before, key }) : null
  const remembered = key === undefined || status === 'waiting' ? nothing : await searchRemembered(dependencies, filter, key, before)
  const end = Math.max(waiting?.older ?? 0, dead?.older ?? 0, remembered.older ?? 0)
  const all = [
    ...[...inMemory.slice(0, limit + 1), ...(waiting?.found ?? [])].map(summaryOfWaiting),
    ...(dead?.found.map(summaryOfDeadLetter) ?? []),
    ...remembered.found,
  ]
  const found = withoutDuplicates(all)
    .filter((summary) => summary.position >= end && matches(filter, summary))
    .sort((a, b) => b.position - a.position)
  const older = found.length > limit ? (found[limit - 1]?.position as number) : end
  return {
    found: found.slice(0, limit),
    scanned: inMemory.length + (waiting?.scanned ?? 0) + (dead?.scanned ?? 0) + remembered.scanned,
    older: older || null,
  }
}

async function searchRemembered(
  { home, recent }: SearchDependencies,
  filter: CommandFilter,
  key: string,
  before: number,
): Promise<Step<number>> {
  const commands = recent.withKey(key, before, rememberedMax)
  const wanted = commands.filter(({ id }) => matchesId(filter, id))
  const older = commands.length === rememberedMax ? (commands.at(-1)?.position as number) : null
  return { found: await confirmedByHome(home, wanted), scanned: commands.length, older }
}
