/**
 * The operations on what the homes of all partitions store: dead letters, dead events and follow-ups.
 *
 * A position or a follow-up's number, divided by the count, leaves the index of its partition. The exception is an item
 * that `headrace partitions set` has moved, because it keeps its number.
 */
import type { DeadLetterPage } from '../../home/contract.ts'
import type { ListedDeadLetter, Operations, RedrivePage } from '../../link/contract.ts'
import type { Agenda, FollowUpList, FollowUpRef, FollowUpSearch, FollowUpView } from '../../link/follow-up-contract.ts'
import { fillPage } from '../../link/follow-up-pages.ts'
import { listLimitMax } from '../../owner/follow-ups/inspect.ts'
import { unknownEventError } from '../../owner/operator-requests.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { checkInteger } from '../../std/options/bounds.ts'
import { change, lowestHead, type OwnerRequest, type Owners, type RequestOptions, sumOf } from './owners.ts'

/** `mayHaveMoved` is true if the number of partitions can have changed. */
export function storedItemOperations(owners: Owners, mayHaveMoved: boolean) {
  const atNumber = <Result>(number: number, missingCode: string, request: OwnerRequest<Result>, options?: RequestOptions) =>
    owners.ask(Math.abs(Math.trunc(number)) % owners.count || 0, request, options).catch(async (error: unknown) => {
      if (!mayHaveMoved || fieldOf(error, 'code') !== missingCode) throw error
      return (await owners.search(missingCode, request, options))[0]
    })
  const atEvent = (action: 'redriveEvent' | 'dropEvent') => (position: number) =>
    owners
      .ask(position % owners.count, (owner) => owner[action](Math.floor(position / owners.count)), change)
      .catch((error: unknown) => Promise.reject(fieldOf(error, 'code') === 'dead-letter-unknown' ? unknownEventError(position) : error))
  const atFollowUp = async (ref: FollowUpRef, request: OwnerRequest<FollowUpView>, options?: RequestOptions) =>
    'name' in ref
      ? owners.ask(await partitionOfName(owners, ref), request, options)
      : atNumber(ref.number, 'follow-up-unknown', request, options)

  return {
    deadLetters: (page) => mergePages(owners, page, (share) => (owner) => owner.deadLetters(share)),
    deadLetter: (position) => atNumber(position, 'dead-letter-unknown', (owner) => owner.deadLetter(position)),
    redrive: (position) => atNumber(position, 'dead-letter-unknown', (owner) => owner.redrive(position), change),
    redriveMany: (deadLetters) => redriveMany(owners, deadLetters),
    drop: (position, diedAt) => atNumber(position, 'dead-letter-unknown', (owner) => owner.drop(position, diedAt), change),
    blockedKeys: async () => (await owners.askAll((owner) => owner.blockedKeys())).flat().sort((a, b) => (a.key < b.key ? -1 : 1)),
    // Each home numbers its events from 1, so an event is shown as its number times the count, plus its partition.
    deadEvents: (page) =>
      mergePages(owners, page, ({ after, limit }) => async (owner, index) => {
        const events = await owner.deadEvents({ after: Math.max(0, Math.floor((after - index) / owners.count)), limit })
        return events.map((event) => ({ ...event, position: event.position * owners.count + index }))
      }),
    redriveEvent: atEvent('redriveEvent'),
    dropEvent: atEvent('dropEvent'),
    async followUps(filter) {
      checkInteger('limit', filter.limit, 1, listLimitMax)
      return fillPage(filter, (rest) => searchPartitions(owners, rest))
    },
    followUp: (ref) => atFollowUp(ref, (owner) => owner.followUp(ref)),
    cancelFollowUp: (ref) => atFollowUp(ref, (owner) => owner.cancelFollowUp(ref), change),
    findNamed: async (name) =>
      (await Promise.all(owners.askEach((owner) => owner.findNamed(name)).map((each) => each.catch(() => [])))).flat(),
    retryFollowUp: (ref) => atFollowUp(ref, (owner) => owner.retryFollowUp(ref), change),
    giveUpFollowUp: (ref) => atFollowUp(ref, (owner) => owner.giveUpFollowUp(ref), change),
    allowPerform: async () => void (await owners.askAll((owner) => owner.allowPerform(), change)),
    agenda: async (filter) => mergeAgendas(await owners.askAll((owner) => owner.agenda(filter)), filter.limit),
  } satisfies Partial<Operations>
}

const shareOf = ({ count }: Owners, total: number): number => Math.min(total, Math.ceil((2 * total) / count))

/** The merged page is complete only up to the lowest number at which the page of a partition has ended early. */
async function searchPartitions(owners: Owners, search: FollowUpSearch): Promise<FollowUpList> {
  const share = { ...search, limit: shareOf(owners, search.limit) }
  const pages = await owners.askAll((owner) => owner.followUps(share))
  const end = Math.min(...pages.map(({ next }) => next ?? Number.POSITIVE_INFINITY))
  const followUps = pages.flatMap((page) => page.followUps.filter(({ number }) => number <= end)).sort((a, b) => a.number - b.number)
  return { followUps, next: Number.isFinite(end) ? end : null, ...totalsOf(pages) }
}

/**
 * Merges lists that are ordered by position. A short page does not show that a list has ended, because a size limit may
 * have cut it. So the merge passes the last item of a page only after it has read the next page of that partition.
 */
async function mergePages<Item extends { readonly position: number }>(
  owners: Owners,
  { after, limit, bytesMax }: DeadLetterPage,
  read: (page: DeadLetterPage) => OwnerRequest<readonly Item[]>,
): Promise<Item[]> {
  const share = { limit: shareOf(owners, limit), ...(bytesMax !== undefined && { bytesMax: shareOf(owners, bytesMax) }) }
  const pages = (await owners.askAll(read({ after, ...share }))).map((page) => [...page])
  const merged: Item[] = []
  for (let bytes = 0; ;) {
    const index = lowestHead(pages, ({ position }) => position)
    const item = pages[index]?.shift()
    if (item === undefined) return merged
    if (bytesMax !== undefined) bytes += JSON.stringify(item).length
    if (merged.push(item) >= limit || bytes >= (bytesMax ?? 1)) return merged
    if (pages[index]?.length === 0) pages[index] = [...(await owners.ask(index, read({ after: item.position, ...share })))]
  }
}

/**
 * Every partition gets the whole list, and reports the dead letters of other partitions as 'gone'. So the letters of a
 * key keep their order, even if some of them were moved. A letter that some partition has not reached is left for later.
 */
async function redriveMany(owners: Owners, deadLetters: readonly ListedDeadLetter[]): Promise<RedrivePage> {
  const failures: unknown[] = []
  const asEmptyPage = (error: unknown): RedrivePage => {
    failures.push(error)
    return { ends: [], reason: errorMessage(error), waitedMs: 0 }
  }
  const pages = await Promise.all(owners.askEach((owner) => owner.redriveMany(deadLetters), change).map((page) => page.catch(asEmptyPage)))
  const ends = deadLetters.map((_, at) => {
    const reported = pages.map((page) => page.ends[at])
    return reported.find((end) => end !== undefined && end !== 'gone') ?? (reported.includes(undefined) ? undefined : 'gone')
  })
  if (failures.length === pages.length) throw failures[0]
  // With a failed partition, the caller must get past that partition's letters to reach the others.
  const length =
    failures.length > 0 ? Math.max(...pages.map((page) => page.ends.length)) : ends.findLastIndex((end) => end !== undefined) + 1
  return {
    ends: ends.slice(0, length).map((end) => end ?? 'later'),
    reason: pages.find(({ reason }) => reason !== null)?.reason ?? null,
    waitedMs: Math.max(...pages.map(({ waitedMs }) => waitedMs)),
  }
}

/** A name is unique only within a partition. Throws 'follow-up-unknown', or 'parameter-invalid' if several partitions have the name. */
async function partitionOfName(owners: Owners, ref: FollowUpRef): Promise<number> {
  const found = await owners.search('follow-up-unknown', async (owner, index) => ({ index, number: (await owner.followUp(ref)).number }))
  if (found.length === 1) return found[0].index
  const numbers = found.map(({ number }) => number).join(', ')
  throw new HeadraceError('parameter-invalid', `Several partitions have a follow-up with this name. Use one of their numbers: ${numbers}.`)
}

function totalsOf<List extends Omit<FollowUpList, 'followUps' | 'next'>>(lists: readonly List[]) {
  return {
    total: sumOf(lists, ({ total }) => total),
    schedules: lists.flatMap<List['schedules'][number]>(({ schedules }) => schedules).sort((a, b) => (a.name < b.name ? -1 : 1)),
    isPerformPaused: lists.some(({ isPerformPaused }) => isPerformPaused),
  }
}

/** The merged agenda ends where the first of the incomplete agendas ends. */
function mergeAgendas(agendas: readonly Agenda[], limit: number): Agenda {
  const rest = agendas.map(({ followUps }) => [...followUps])
  const followUps: FollowUpView[] = []
  while (followUps.length < limit && !agendas.some(({ more }, index) => more && rest[index]?.length === 0)) {
    const next = rest[lowestHead(rest, ({ retryAt, dueAt }) => retryAt ?? dueAt)]?.shift()
    if (next === undefined) break
    followUps.push(next)
  }
  return { followUps, more: agendas.some(({ more }) => more) || rest.some(({ length }) => length > 0), ...totalsOf(agendas) }
}
