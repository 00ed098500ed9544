/**
 * Lists everything that waits for an operator, and acts on it, for the admin routes. Dead letters, blocked keys and
 * dead events come from the owner's operations. The other kinds come from `component-attention.ts`.
 *
 * All sources are read concurrently and with a timeout, so a source that hangs hides only its own items. A ref contains
 * the time at which its item failed, so an action never touches an item that has failed again since it was listed.
 */
import type { BlockedKey, DeadLetter } from '../../home/contract.ts'
import type { DeadItem } from '../../components/queue/outbox/feed-contract.ts'
import { digestOfNames, fieldsOfRef, payloadOf, refOf, resultOf } from '../../std/attention-sources.ts'
import { errorMessage, fieldOf } from '../../std/errors/thrown-values.ts'
import { formatCount, pluralize } from '../../std/text/format.ts'
import type {
  AttentionAction,
  AttentionGroup,
  AttentionItem,
  AttentionKind,
  AttentionRequest,
  AttentionResult,
} from '../../std/attention-contract.ts'
import { componentKinds, componentOperations, listComponents } from './component-attention.ts'
import type { ListedDeadLetter, Operations } from '../../link/contract.ts'
import { inspectDeadLetters, callerIdOf } from '../dead-letters/inspect.ts'
import { RedriveRun } from '../dead-letters/redrive-run.ts'
import { runProbe } from '../../link/doctor-report-contract.ts'

export const actionsByKind: Readonly<Record<AttentionKind, readonly AttentionAction[]>> = {
  'dead-letter': ['redrive', 'drop'],
  'blocked-key': ['redrive', 'drop'],
  'dead-event': ['redrive', 'drop'],
  'dead-message': ['redrive', 'drop'],
  'transaction': ['commit', 'abort', 'forget'],
  'saga': ['redrive'],
}

/** The timeout for reading one kind from the owner. No further page of dead letters is requested after `pagingMsMax`. */
const readMsMax = 3_500
const pagingMsMax = 2_000
/** The limits of one page of dead letters. The owner reads a page on the thread that applies commands. */
const pageMax = 100
const pageBytesMax = 1024 ** 2
/** The maximum number of dead letters that are searched for the letters that block keys. */
const searchedMax = 2_000
/** No further step of an action on dead letters or dead events is started after this time. */
const actMsMax = 10_000
const outOfTime = 'The request ran out of time before it reached this item. Send it again.'

/** Returns one group for each kind, with at most `limit` items each. Never rejects. */
export async function listAttention(node: Operations, limit: number): Promise<AttentionGroup[]> {
  const counts = node.homeCounts()
  const fromOwner = async (
    kind: AttentionKind,
    counted: 'dead' | 'heldKeys' | 'deadEvents',
    list: (limit: number) => Promise<AttentionItem[]>,
  ): Promise<AttentionGroup> => {
    const read = await runProbe(async () => {
      const total = (await counts)[counted]
      const wanted = Math.min(total, limit)
      return { total, items: wanted === 0 ? [] : await list(wanted) }
    }, readMsMax)
    if ('answer' in read) return { kind, ...read.answer, isComplete: true, errors: [] }
    return { kind, total: 0, isComplete: false, items: [], errors: [`The owner did not report. ${read.reason}`] }
  }
  const [components, ...groups] = await Promise.all([
    listComponents(node, limit),
    fromOwner('dead-letter', 'dead', (wanted) => listDeadLetters(node, wanted)),
    fromOwner('blocked-key', 'heldKeys', (wanted) => listBlockedKeys(node, wanted)),
    fromOwner('dead-event', 'deadEvents', async (wanted) => (await node.deadEvents({ after: 0, limit: wanted })).map(deadEventItem)),
  ])
  for (const kind of componentKinds) {
    const ofKind = components.filter((group) => group.kind === kind)
    groups.push({
      kind,
      total: ofKind.reduce((sum, { total }) => sum + total, 0),
      isComplete: ofKind.every(({ isComplete }) => isComplete),
      items: ofKind.flatMap(({ items }) => items),
      errors: ofKind.flatMap(({ errors }) => errors),
    })
  }
  return groups
}

/** Passes the oldest dead letters to `visit`, until it returns false or a limit is reached. */
async function visitDeadLetters(node: Operations, limit: number, visit: (deadLetter: DeadLetter) => boolean): Promise<void> {
  const until = performance.now() + pagingMsMax
  for (let after = 0, left = limit; left > 0 && performance.now() < until;) {
    const page = await node.deadLetters({ after, limit: Math.min(left, pageMax), bytesMax: pageBytesMax })
    const last = page.at(-1)
    if (last === undefined || !page.every(visit)) return
    after = last.position
    left -= page.length
    // The owner may run in this process, so let its batches run.
    await new Promise(setImmediate)
  }
}

async function listDeadLetters(node: Operations, limit: number): Promise<AttentionItem[]> {
  const items: AttentionItem[] = []
  await visitDeadLetters(node, limit, (deadLetter) => items.push(deadLetterItem(deadLetter)) < limit)
  return items
}

export const deadLetterRef = ({ position, diedAt, key, blocks }: Pick<DeadLetter, 'position' | 'diedAt' | 'key' | 'blocks'>): string =>
  refOf('letter', position, diedAt, digestOfNames(key), Number(blocks))

function deadLetterItem(deadLetter: DeadLetter): AttentionItem {
  const { position, id, key, command, tenant, input, attempts, code, message, stack, diedAt, blocks } = deadLetter
  return {
    ref: deadLetterRef({ position, diedAt, key, blocks }),
    name: command,
    id: callerIdOf(id),
    code,
    message,
    stack,
    at: diedAt,
    facts: [
      ['Key', key],
      ['Tenant', tenant],
      ['Attempts', String(attempts)],
      ['Position', String(position)],
      ['Blocks its key', blocks ? 'yes' : 'no'],
    ],
    payload: payloadOf(input),
    commandRef: id,
    actions: actionsByKind['dead-letter'],
  }
}

/** Lists the keys that a dead letter blocks. A key that waits for its automatic retry needs no operator. */
async function listBlockedKeys(node: Operations, limit: number): Promise<AttentionItem[]> {
  const held = (await node.blockedKeys()).filter(({ retryAt }) => retryAt === null).slice(0, limit)
  const unexplained = new Set(held.map(({ key }) => key))
  const letters = new Map<string, AttentionItem>()
  await visitDeadLetters(node, held.length === 0 ? 0 : searchedMax, (deadLetter) => {
    if (deadLetter.blocks && unexplained.delete(deadLetter.key)) letters.set(deadLetter.key, deadLetterItem(deadLetter))
    return unexplained.size > 0
  })
  return held.map((blocked) => blockedKeyItem(blocked, letters.get(blocked.key)))
}

function blockedKeyItem({ key, parked }: BlockedKey, letter: AttentionItem | undefined): AttentionItem {
  const waiting = ['Commands waiting', formatCount(parked)] as const
  const waits = `${pluralize(parked, 'command')} ${parked === 1 ? 'is' : 'are'} waiting.`
  if (letter !== undefined)
    return {
      ...letter,
      id: key,
      message: `A dead letter blocks this key until it is redriven or dropped. ${waits} The dead letter failed with: ${letter.message}`,
      facts: [waiting, ['Dead letter', letter.id]],
    }
  return {
    ref: refOf('key', digestOfNames(key)),
    name: '',
    id: key,
    code: null,
    message: `A dead letter blocks this key. ${waits} The dead letter is not among the oldest ones. To find it: headrace dlq ls`,
    at: null,
    facts: [waiting],
    payload: null,
    commandRef: null,
    actions: [],
  }
}

const deadEventItem = ({ position, topic, key, id, code, message, diedAt }: DeadItem): AttentionItem => ({
  ref: refOf('event', position, diedAt),
  name: topic,
  id,
  code,
  message,
  at: diedAt,
  facts: [...(key === '' ? [] : [['Key', key] as const]), ['Position', String(position)]],
  payload: null,
  commandRef: null,
  actions: actionsByKind['dead-event'],
})

/** A dead letter or a dead event as its ref describes it. `key` is a digest. */
interface Listed extends ListedDeadLetter {
  readonly ref: string
  readonly key: string
  readonly blocks: boolean
}

/** Carries out an action that `actionsByKind` allows, and returns one result for each ref, in the order of the request. */
export async function actOnAttention(node: Operations, request: AttentionRequest): Promise<AttentionResult[]> {
  const results = new Map((await act(node, { ...request, refs: [...new Set(request.refs)] })).map((result) => [result.ref, result]))
  return request.refs.map((ref) => results.get(ref) ?? resultOf(ref, 'failed', 'The item allows no action, or this is not its ref.'))
}

function act(node: Operations, request: AttentionRequest): Promise<AttentionResult[]> {
  const { kind, action, refs } = request
  if (kind === 'dead-event')
    return actOnEach(parseRefs('event', refs), async ({ position, diedAt }) => {
      const [event] = await node.deadEvents({ after: position - 1, limit: 1 })
      if (event?.position !== position || event.diedAt !== diedAt) return 'gone'
      await (action === 'drop' ? node.dropEvent(position) : node.redriveEvent(position))
      return 'done'
    })
  if (kind !== 'dead-letter' && kind !== 'blocked-key')
    return componentOperations({ process: 'app', operations: node }).actOnComponents(request)
  if (action === 'redrive') return redriveDeadLetters(node, parseRefs('letter', refs))
  return actOnEach(parseRefs('letter', refs), async ({ position, diedAt }) => {
    await node.drop(position, diedAt)
    return 'done'
  })
}

/** Returns the valid refs in order of position. Of two refs with the same position, the newer one comes first. */
function parseRefs(scope: 'letter' | 'event', refs: readonly string[]): Listed[] {
  return refs
    .flatMap((ref) => {
      const [positionText, diedAtText, key = '', blocks] = fieldsOfRef(scope, ref) ?? []
      const [position, diedAt] = [Number(positionText), Number(diedAtText)]
      return Number.isSafeInteger(position) && position > 0 && diedAt >= 0 ? [{ ref, position, diedAt, key, blocks: blocks === '1' }] : []
    })
    .sort((a, b) => a.position - b.position || b.diedAt - a.diedAt)
}

/** Acts on one item after the other. Stops at the first failure, so that no item overtakes an earlier item of its key. */
async function actOnEach(listed: readonly Listed[], run: (item: Listed) => Promise<'done' | 'gone'>): Promise<AttentionResult[]> {
  const until = performance.now() + actMsMax
  const results: AttentionResult[] = []
  let failure: string | null = null
  for (const item of listed) {
    if (performance.now() > until) failure ??= outOfTime
    try {
      results.push(resultOf(item.ref, failure === null ? await run(item) : 'failed', failure))
    } catch (error) {
      if (fieldOf(error, 'code') !== 'dead-letter-unknown') failure = errorMessage(error)
      results.push(resultOf(item.ref, failure === null ? 'gone' : 'failed', failure))
    }
  }
  return results
}

async function redriveDeadLetters(node: Operations, listed: readonly Listed[]): Promise<AttentionResult[]> {
  const newest = listed.filter(({ position }, index) => listed[index - 1]?.position !== position)
  const ends = new Map<number, 'queued' | 'dropped' | 'gone'>()
  const signal = AbortSignal.timeout(actMsMax)
  const failure = await new RedriveRun(inspectDeadLetters(node), { signal, stalledMsMax: actMsMax / 2, report: () => {} })
    .redrive(
      newest.map(({ ref: _ref, ...letter }) => letter),
      (position, end) => ends.set(position, end),
    )
    .then(
      () => null,
      (error: unknown) => (error === signal.reason ? outOfTime : errorMessage(error)),
    )
  return listed.map((letter) => {
    const end = newest.includes(letter) ? ends.get(letter.position) : 'gone'
    if (end === undefined) return resultOf(letter.ref, 'failed', failure)
    return resultOf(letter.ref, end === 'gone' ? 'gone' : 'done', end === 'dropped' ? idReused : null)
  })
}

const idReused = 'A command with the same id was resent. An id is applied only once, so the dead letter was dropped instead of redriven.'
