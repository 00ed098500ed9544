/**
 * What an operator may see and do in a queue, for `headrace queue` and the admin routes. Nothing here consumes a message.
 * `depth-sampling.ts` adds the depths and rates of `headrace queue ls`.
 *
 * RabbitMQ holds all dead letters of a group while it lists some of them, and so a listing for the admin routes reads
 * dead letters only if the counts show that there are some.
 */
import type { AttentionAction, AttentionItem, AttentionResult, AttentionSource, ComponentGroup } from '../../std/attention-contract.ts'
import { Semaphore } from '../../std/async/semaphore.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { digestOfNames, fieldsOfRef, locationOf, offerAttention, payloadOf, refOf, resultOf } from '../../std/attention-sources.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { type DeadMessage, partitionName, type QueueEngine, type QueueMessage, type QueueTopic } from './contract.ts'

/** The limit for one action on all of a group's dead letters. */
const deadLettersMax = 100_000
const pageSizeMax = 1_000
/** The maximum number of dead letters that one call to the engine redrives or deletes. */
const chunkSizeMax = 10_000
/** A page for the admin routes is small, because it contains the whole messages. */
const attentionPageSize = 100
/** The admin routes list only this many of a group's oldest dead letters, because RabbitMQ reads all for each page. */
const listedMax = 200
/** The number of a group's oldest dead letters among which an action looks for its items. */
const searchedMax = 2 * listedMax
/** A listing must not use up all connections to the engine. */
const concurrencyMax = 4

export interface MessageCounts {
  readonly depth: number
  readonly delayed: number
  readonly dead: number
}

export async function countMessages(topic: QueueTopic, group: string): Promise<MessageCounts> {
  const counts = await topic.counts(group)
  const sum = (name: keyof MessageCounts): number => counts.reduce((total, each) => total + each[name], 0)
  return { depth: sum('depth'), delayed: sum('delayed'), dead: sum('dead') }
}

/**
 * Returns the first `limit` messages across the given partitions, oldest first. `refusals` has one 'queue-unsupported' error
 * for each partition that the engine cannot show without consuming it.
 */
export async function peekPartitions(
  topic: QueueTopic,
  group: string,
  partitions: readonly number[],
  limit: number,
): Promise<{ readonly next: QueueMessage[]; readonly refusals: HeadraceError[] }> {
  let next: QueueMessage[] = []
  const refusals: HeadraceError[] = []
  for (const partition of partitions) {
    try {
      next = mergeByPublishTime(next, await topic.peek(group, partition, limit)).slice(0, limit)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'queue-unsupported') throw error
      refusals.push(error)
    }
  }
  return { next, refusals }
}

/**
 * Preserves the order within each partition. A partition is not always sorted by time, because a redriven message is
 * older than the messages ahead of it.
 */
function mergeByPublishTime(some: readonly QueueMessage[], others: readonly QueueMessage[]): QueueMessage[] {
  const all: QueueMessage[] = []
  let [left, right] = [0, 0]
  for (;;) {
    const [a, b] = [some[left], others[right]]
    if (a === undefined && b === undefined) return all
    const next = b === undefined || (a !== undefined && a.publishedAt <= b.publishedAt) ? (a as QueueMessage) : b
    all.push(next)
    if (next === a) left += 1
    else right += 1
  }
}

/** Returns the first `limit` results of `pick` that are not undefined, oldest dead letter first. */
async function collectDeadLetters<T>(
  topic: QueueTopic,
  group: string,
  { after, limit, pageSize }: { readonly after?: string | undefined; readonly limit: number; readonly pageSize: number },
  pick: (deadLetter: DeadMessage) => T | undefined,
): Promise<T[]> {
  const found: T[] = []
  for (let last = after; found.length < limit;) {
    const page = await topic.deadLetters({ group, limit: pageSize, ...(last === undefined ? {} : { after: last }) })
    for (const picked of page.map(pick)) if (picked !== undefined) found.push(picked)
    // Also stop if the cursor does not advance. Dead letters that another program wrote may share the same id.
    if (page.length < pageSize || page.at(-1)?.letter === last) break
    last = page.at(-1)?.letter
  }
  return found.slice(0, limit)
}

/** Returns a group's oldest dead letters after the letter `after`, optionally only those of one partition. */
export function listDeadMessages(
  topic: QueueTopic,
  group: string,
  { after, partition, limit }: { readonly after: string | undefined; readonly partition: number | undefined; readonly limit: number },
): Promise<DeadMessage[]> {
  return collectDeadLetters(topic, group, { after, limit, pageSize: partition === undefined ? limit : pageSizeMax }, (deadLetter) =>
    partition === undefined || deadLetter.message.partition === partition ? deadLetter : undefined,
  )
}

/** Returns the ids of a group's oldest dead letters, for an action on all of them. */
export function listDeadLetterIds(topic: QueueTopic, group: string): Promise<string[]> {
  return collectDeadLetters(topic, group, { limit: deadLettersMax, pageSize: pageSizeMax }, ({ letter }) => letter)
}

/** Redrives dead letters in the order in which their messages were first published. Returns how many were redriven. */
export async function redriveLetters(topic: QueueTopic, group: string, letters: readonly string[]): Promise<number> {
  for (let redriven = 0; ;) {
    // Pass all ids in every call instead of splitting the list, because only the engine knows their order of publication.
    const moved = letters.length === 0 ? 0 : await topic.redrive({ group, letters, limit: chunkSizeMax })
    redriven += moved
    if (moved < chunkSizeMax) return redriven
  }
}

export async function dropLetters(topic: QueueTopic, group: string, letters: readonly string[]): Promise<number> {
  let dropped = 0
  for (let from = 0; from < letters.length; from += chunkSizeMax)
    dropped += await topic.drop({ group, letters: letters.slice(from, from + chunkSizeMax) })
  return dropped
}

/** Offers the dead messages of the topics that `openTopics` returns to the admin routes, until the lifetime ends. */
export function offerDeadMessages(lifetime: Lifetime, engine: QueueEngine, openTopics: () => readonly QueueTopic[]): void {
  const semaphore = new Semaphore(concurrencyMax)
  const sources = new WeakMap<QueueTopic, AttentionSource>()
  const sourceOf = (topic: QueueTopic): AttentionSource => {
    const scope = digestOfNames(engine.engine, locationOf(engine), topic.name)
    const source: AttentionSource = sources.get(topic) ?? {
      kind: 'dead-message',
      label: `The topic '${topic.name}'`,
      read: (limit) => semaphore.use(() => readDeadMessages(topic, scope, limit)),
      act: (action, refs) => actOnDeadMessages(topic, scope, action, refs),
    }
    sources.set(topic, source)
    return source
  }
  offerAttention(lifetime, () => openTopics().map(sourceOf))
}

async function readDeadMessages(topic: QueueTopic, scope: string, limit: number): Promise<ComponentGroup[]> {
  const groups: ComponentGroup[] = []
  let capacity = limit
  for (const group of await topic.groups()) {
    const { dead } = await countMessages(topic, group)
    if (dead === 0) continue
    const wanted = Math.min(dead, capacity, listedMax)
    const items = await collectDeadLetters(topic, group, { limit: wanted, pageSize: Math.min(wanted, attentionPageSize) }, (deadLetter) =>
      deadMessageItem(topic, scope, group, deadLetter),
    )
    capacity -= items.length
    const target = `${topic.name} --group ${group} --url QUEUE_URL`
    const advice = {
      where: `in the topic '${topic.name}', for the group '${group}'`,
      remedy: `See why: headrace queue peek ${target} --dead. Remove the cause, then run: headrace queue redrive ${target} --all`,
    }
    groups.push({ kind: 'dead-message', id: refOf(scope, group), advice, total: dead, isComplete: true, items, errors: [] })
  }
  return groups
}

const refOfDeadMessage = (scope: string, group: string, { letter, diedAt }: DeadMessage): string => refOf(scope, group, letter, diedAt)

function deadMessageItem(topic: QueueTopic, scope: string, group: string, deadLetter: DeadMessage): AttentionItem {
  const { message, reason, diedAt } = deadLetter
  return {
    ref: refOfDeadMessage(scope, group, deadLetter),
    name: topic.name,
    id: message.id,
    code: reason.code,
    message: reason.message,
    at: diedAt === 0 ? null : diedAt,
    facts: [
      ['Group', group],
      ...(message.key === '' ? [] : [['Key', message.key] as const]),
      ['Partition', partitionName(message.partition)],
      ['Attempts', String(reason.attempts)],
      ...(message.redriven === 0 ? [] : [['Times redriven', String(message.redriven)] as const]),
    ],
    payload: payloadOf(message.body),
    commandRef: null,
    actions: ['redrive', 'drop'],
  }
}

async function actOnDeadMessages(
  topic: QueueTopic,
  scope: string,
  action: AttentionAction,
  refs: readonly string[],
): Promise<AttentionResult[]> {
  const results: AttentionResult[] = []
  for (const [group, ofGroup] of Map.groupBy(refs, (ref) => fieldsOfRef(scope, ref)?.[0])) {
    try {
      // On RabbitMQ, a process knows only the groups that it has declared. Another process may know this group.
      if (group !== undefined && (await topic.groups()).includes(group))
        results.push(...(await actOnGroup(topic, scope, group, action, ofGroup)))
    } catch (error) {
      results.push(...ofGroup.map((ref) => resultOf(ref, 'failed', errorMessage(error))))
    }
  }
  return results
}

/** The engine reports only how many dead letters it has changed, so the result of each one comes from listing them. */
async function actOnGroup(
  topic: QueueTopic,
  scope: string,
  group: string,
  action: AttentionAction,
  refs: readonly string[],
): Promise<AttentionResult[]> {
  const lettersByRef = async (): Promise<Map<string, string>> =>
    new Map(
      await collectDeadLetters(
        topic,
        group,
        { limit: searchedMax, pageSize: attentionPageSize },
        (deadLetter) => [refOfDeadMessage(scope, group, deadLetter), deadLetter.letter] as const,
      ),
    )
  const before = await lettersByRef()
  const letters = refs.flatMap((ref) => before.get(ref) ?? [])
  const changed = await (action === 'drop' ? dropLetters : redriveLetters)(topic, group, letters)
  const left = changed >= letters.length ? null : await lettersByRef()
  const removed = refs.filter((ref) => before.has(ref) && left?.has(ref) !== true).length
  return refs.map((ref) => {
    if (left?.has(ref) === true)
      return resultOf(ref, 'failed', 'Another message with the same id must be handled first. Redrive this message afterwards.')
    if (!before.has(ref) || changed === 0) return resultOf(ref, 'gone')
    if (changed >= removed) return resultOf(ref, 'done')
    const share = `This request handled ${changed} of ${removed} messages, and a concurrent request handled the others.`
    return resultOf(ref, 'failed', `${share} It is unknown which request handled this message.`)
  })
}
