/** The operations on the latest commands and the recent activity of all partitions. */
import { invalidPlaceError } from '../../home/history-search.ts'
import type { Operations } from '../../link/contract.ts'
import type { FoundSteps, StepSearch } from '../../link/flow-contract.ts'
import type {
  Activity,
  ActivitySample,
  CommandFilter,
  CommandPage,
  CommandSummary,
  QueryActivity,
  RejectionFilter,
  RejectionList,
} from '../../link/history-contract.ts'
import { rounded } from '../../std/text/format.ts'
import { hotKeysMax } from '../../operate/history/activity.ts'
import { withFlow } from '../../operate/history/flow.ts'
import { newestFirst } from '../../operate/history/rejections.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { lowestHead, type OwnerRequest, type Owners, type RequestOptions, sumOf } from './owners.ts'

/** A cursor has one place for each partition. These two places stand for the start and the end of a partition's commands. */
const start = 's'
const end = 'e'
/** The console requests the activity every second, and must not wait longer for one partition. */
const activityMsMax = 1_000
const sampleMs = 1_000
/** A story may search for steps twice, and must not wait for a partition for long. */
const stepsMsMax = 2_000
/** The partitions share the limit on the steps of a flow, but each may return at least this many. */
const stepsPerPartitionMin = 200

/** `ownQueries` returns the queries that the agent itself has served. */
export const historyOperations = (owners: Owners, ownQueries: () => readonly QueryActivity[]) =>
  ({
    latestCommands: (filter) => latestCommands(owners, filter),
    async commandStory(ref) {
      const stories = await owners.search('outcome-missing', (owner) => owner.commandStory(ref))
      const story = stories.reduce((a, b) => (b.at > a.at ? b : a))
      return withFlow(story, (search) => flowSteps(owners, search))
    },
    flowSteps: (search) => flowSteps(owners, search),
    rejectedFollowUps: (filter) => rejectedFollowUps(owners, filter),
    async activity(after) {
      const { responses, missingPartitions } = await askAvailable(owners, (owner) => owner.activity(after), { timeoutMs: activityMsMax })
      return { ...mergeActivities(responses, ownQueries(), after), missingPartitions }
    },
  }) satisfies Partial<Operations>

/** Leaves out the partitions that do not respond. */
async function askAvailable<Result>(owners: Owners, request: OwnerRequest<Result>, options?: RequestOptions) {
  const results = await Promise.allSettled(owners.askEach(request, options))
  for (const each of results)
    if (each.status === 'rejected' && HeadraceError.is(each.reason) && each.reason.code === 'parameter-invalid') throw each.reason
  return {
    responses: results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : [])),
    missingPartitions: results.flatMap(({ status }, index) => (status === 'rejected' ? [index] : [])),
  }
}

async function flowSteps(owners: Owners, search: StepSearch): Promise<FoundSteps> {
  const limit = Math.max(stepsPerPartitionMin, Math.ceil(search.limit / owners.count))
  const { responses, missingPartitions } = await askAvailable(owners, (owner) => owner.flowSteps({ ...search, limit }), {
    timeoutMs: stepsMsMax,
  })
  return {
    steps: responses.flatMap(({ steps }) => steps),
    areSendsKnown: responses.some(({ areSendsKnown }) => areSendsKnown),
    isCut: responses.some(({ isCut }) => isCut),
    missingPartitions,
  }
}

async function rejectedFollowUps(owners: Owners, filter: RejectionFilter): Promise<RejectionList> {
  const { responses, missingPartitions } = await askAvailable(owners, (owner) => owner.rejectedFollowUps(filter))
  const all = responses.flatMap(({ kinds }) => kinds).sort((a, b) => b.lastAt - a.lastAt)
  const kinds = [...Map.groupBy(all, ({ command, code }) => `${command}/${code}`).values()]
  return {
    since: responses.length === 0 ? Date.now() : Math.max(...responses.map(({ since }) => since)),
    kinds: kinds.map((same) => ({ ...same[0], count: sumOf(same, ({ count }) => count) })),
    followUps: responses
      .flatMap(({ followUps }) => followUps)
      .sort(newestFirst)
      .slice(0, filter.limit),
    missingPartitions,
  }
}

/**
 * An owner can continue a search only at the end of a page. So the first round only determines how many commands each
 * partition contributes, and the second round requests exactly that many. No command is skipped or listed twice.
 */
async function latestCommands(owners: Owners, filter: CommandFilter): Promise<CommandPage> {
  const places = filter.before?.split('_') ?? Array.from({ length: owners.count }, () => start)
  if (places.length !== owners.count) throw invalidPlaceError()
  const read = async (index: number, limit: number): Promise<CommandPage> => {
    const place = places[index] as string
    if (place === end) return { commands: [], scanned: 0, older: null }
    return owners.ask(index, (owner) => owner.latestCommands({ ...filter, limit, before: place === start ? undefined : place }))
  }
  const rankOf = ({ at, position }: CommandSummary): number => -(filter.key === undefined ? at : position)
  const candidates = await Promise.all(places.map((_, index) => read(index, filter.limit)))
  const rest = candidates.map(({ commands }) => [...commands])
  for (let taken = 0; taken < filter.limit; taken++) rest[lowestHead(rest, rankOf)]?.shift()
  const pages = await Promise.all(
    candidates.map(async (page, index): Promise<CommandPage> => {
      const share = page.commands.length - (rest[index]?.length ?? 0)
      if (share === page.commands.length) return page
      return share === 0 ? { commands: [], scanned: 0, older: places[index] as string } : read(index, share)
    }),
  )
  return {
    commands: pages.flatMap(({ commands }) => commands).sort((a, b) => rankOf(a) - rankOf(b)),
    scanned: sumOf(pages, ({ scanned }) => scanned),
    older: pages.every(({ older }) => older === null) ? null : pages.map(({ older }) => older ?? end).join('_'),
  }
}

/** Returns the weighted mean of the values that are not null. If all weights are 0, returns the plain mean. */
function meanOf<Item>(items: readonly Item[], read: (item: Item) => number | null, weightOf: (item: Item) => number): number | null {
  const known = items.filter((item) => read(item) !== null)
  const weight = (item: Item): number => weightOf(item) || Number.EPSILON
  return known.length === 0 ? null : rounded(sumOf(known, (item) => (read(item) as number) * weight(item)) / sumOf(known, weight))
}

const highestOf = (values: readonly (number | null)[]): number | null =>
  values.every((value) => value === null) ? null : Math.max(...values.map((value) => value ?? 0))

const rateOf = ({ perSecond }: { readonly perSecond: number }): number => perSecond

/** Percentiles cannot be merged exactly. The median is the mean of the medians, and the 99th percentile is the highest one. */
function mergeActivities(all: readonly Activity[], ownQueries: readonly QueryActivity[], after: number): Activity {
  const rate = sumOf(all, ({ commands }) => sumOf(commands, rateOf))
  const hotKeys = all.flatMap(({ hotKeys, commands }) =>
    hotKeys.map((key) => ({ ...key, share: (key.share * sumOf(commands, rateOf)) / (rate || 1) })),
  )
  const commands = [
    ...Map.groupBy(
      all.flatMap((each) => each.commands),
      ({ command }) => command,
    ),
  ].map(([command, same]) => ({
    command,
    perSecond: rounded(sumOf(same, rateOf)),
    share: sumOf(same, ({ share }) => share) / all.length,
    handlerMs: meanOf(same, ({ handlerMs }) => handlerMs, rateOf) ?? 0,
    p50Ms: meanOf(same, ({ p50Ms }) => p50Ms, rateOf),
    p99Ms: highestOf(same.map(({ p99Ms }) => p99Ms)),
    performMs: meanOf(same, ({ performMs }) => performMs, rateOf),
  }))
  const queries = [...Map.groupBy([...ownQueries, ...all.flatMap((each) => each.queries)], ({ query }) => query)].map(([query, same]) => ({
    query,
    perSecond: rounded(sumOf(same, rateOf)),
    meanMs: meanOf(same, ({ meanMs }) => meanMs, rateOf) ?? 0,
    maxMs: Math.max(...same.map(({ maxMs }) => maxMs)),
    failed: sumOf(same, ({ failed }) => failed),
  }))
  return {
    startedAt: Math.max(0, ...all.map(({ startedAt }) => startedAt)),
    now: Math.max(Date.now(), ...all.map(({ now }) => now)),
    samples: mergeSamples(
      all.map(({ samples }) => samples),
      after,
    ),
    hotKeys: hotKeys.sort((a, b) => b.share - a.share).slice(0, hotKeysMax),
    commands: commands.sort((a, b) => b.share - a.share),
    queries: queries.sort((a, b) => b.meanMs - a.meanMs),
  }
}

/**
 * The owners take their samples at different times. For each full second, this adds up the samples that include that
 * moment. A second is reported only when every owner has passed it, because a reader never requests it again.
 */
export function mergeSamples(lists: readonly (readonly ActivitySample[])[], after: number): ActivitySample[] {
  const until = Math.min(...lists.map((samples) => samples.at(-1)?.at ?? after))
  const bySecond = new Map<number, ActivitySample[]>()
  for (const samples of lists)
    for (const [index, sample] of samples.entries()) {
      // A sample can be late, but it stands for at most two seconds.
      const from = Math.max(after, samples[index - 1]?.at ?? 0, sample.at - 2 * sampleMs)
      for (let at = (Math.floor(from / sampleMs) + 1) * sampleMs; at <= Math.min(sample.at, until); at += sampleMs)
        if (bySecond.get(at)?.push(sample) === undefined) bySecond.set(at, [sample])
    }
  const finished = ({ committed, rejected, failed }: ActivitySample): number => committed + rejected + failed
  return [...bySecond]
    .sort(([a], [b]) => a - b)
    .map(([at, same]) => {
      const total = (field: 'committed' | 'rejected' | 'failed' | 'refused' | 'backlog' | 'roomSize'): number =>
        rounded(sumOf(same, (each) => each[field]))
      return {
        at,
        committed: total('committed'),
        rejected: total('rejected'),
        failed: total('failed'),
        refused: total('refused'),
        p50Ms: meanOf(same, ({ p50Ms }) => p50Ms, finished),
        p99Ms: highestOf(same.map(({ p99Ms }) => p99Ms)),
        batchSize: meanOf(
          same,
          ({ batchSize }) => batchSize,
          (each) => finished(each) / (each.batchSize || 1),
        ),
        backlog: total('backlog'),
        roomSize: total('roomSize'),
        roomMs: Math.max(...same.map(({ roomMs }) => roomMs)),
      }
    })
}
