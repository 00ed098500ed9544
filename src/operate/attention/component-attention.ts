/**
 * Lists what waits for an operator in the queues, orchestrators and coordinators that are open in this process, and
 * acts on it.
 *
 * A request visits up to three processes: the process that serves the route, the app's process on that node, and the
 * process of the owner, if the owner is on another node. Each process adds its own sources and passes the request on.
 * An action is carried out by the first process that has the item's place open.
 */
import { resultOf } from '../../std/attention-sources.ts'
import { publish } from '../../std/diagnostics.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { clientName } from '../../std/os/client-name.ts'
import type { AttentionRequest, AttentionResult, AttentionSource, ComponentGroup, ComponentKind } from '../../std/attention-contract.ts'
import type { Operations } from '../../link/contract.ts'
import { runProbe } from '../../link/doctor-report-contract.ts'

export type ComponentOperations = Pick<Operations, 'componentAttention' | 'actOnComponents'>

export const componentKinds: readonly ComponentKind[] = ['dead-message', 'transaction', 'saga']

const sourceMsMax = 2_500
/** Each timeout exceeds the timeouts behind it, so that the error names the real cause. */
const nextProcesses = {
  owner: { label: "The owner's process", timeoutMs: 3_000 },
  app: { label: "The app's process", timeoutMs: 3_500 },
}

export const notOpenMessage =
  'No open queue, orchestrator or coordinator of this node offers this action for the item. List the items again.'

let processName: string | undefined
const runningReads = new WeakMap<AttentionSource, { readonly limit: number; readonly groups: Promise<ComponentGroup[]> }>()

/** Implements the two operations for this process, and for the process that `next` reaches. */
export function componentOperations(next?: {
  readonly process: keyof typeof nextProcesses
  readonly operations: ComponentOperations
}): ComponentOperations {
  const readNext = async (limit: number, visited: readonly string[]): Promise<ComponentGroup[]> => {
    if (next === undefined) return []
    const { label, timeoutMs } = nextProcesses[next.process]
    const read = await runProbe(() => next.operations.componentAttention(limit, visited), timeoutMs)
    if ('answer' in read) return read.answer
    return componentKinds.map((kind) => unreadGroup(kind, `${label} did not report on its queues, transactions and sagas. ${read.reason}`))
  }
  return {
    async componentAttention(limit, visited = []) {
      processName ??= clientName()
      const own = visited.includes(processName) ? [] : openSources().map((source) => readSource(source, limit))
      return distinctGroups((await Promise.all([...own, readNext(limit, [...visited, processName])])).flat(), limit)
    },
    async actOnComponents(request) {
      const { results, others } = await actOnOwnSources(request)
      if (others.length === 0) return results
      const fail = (message: string): AttentionResult[] => others.map((ref) => resultOf(ref, 'failed', message))
      const rest =
        next === undefined
          ? fail(notOpenMessage)
          : await next.operations.actOnComponents({ ...request, refs: others }).catch((error: unknown) => fail(errorMessage(error)))
      return [...results, ...rest]
    },
  }
}

/** Lists the items of the components in this process and in the app's processes, by place. Never rejects. */
export const listComponents = (node: ComponentOperations, limit: number): Promise<ComponentGroup[]> =>
  componentOperations({ process: 'app', operations: node }).componentAttention(limit)

function openSources(): AttentionSource[] {
  const sources: AttentionSource[] = []
  publish('headrace:attention-look', () => ({ add: (source) => void sources.push(source) }))
  return sources
}

async function readSource(source: AttentionSource, limit: number): Promise<ComponentGroup[]> {
  const read = await runProbe(() => sharedRead(source, limit), sourceMsMax)
  return 'answer' in read ? read.answer : [unreadGroup(source.kind, `${source.label} could not be read. ${read.reason}`)]
}

/**
 * A timeout does not stop a read, so a slow source would collect a read from every request. A request therefore shares
 * the running read if that read returns enough items, and otherwise waits for it.
 */
function sharedRead(source: AttentionSource, limit: number): Promise<ComponentGroup[]> {
  const running = runningReads.get(source)
  if (running !== undefined) return running.limit >= limit ? running.groups : running.groups.then(() => sharedRead(source, limit))
  const groups = source.read(limit).finally(() => runningReads.delete(source))
  runningReads.set(source, { limit, groups })
  return groups
}

export const unreadGroup = (kind: ComponentKind, error: string): ComponentGroup => ({
  kind,
  id: error,
  advice: null,
  total: 0,
  isComplete: false,
  items: [],
  errors: [error],
})

/** Keeps one group of each place, and at most `limit` items of each kind. */
function distinctGroups(groups: readonly ComponentGroup[], limit: number): ComponentGroup[] {
  const distinct = new Map<string, ComponentGroup>()
  for (const group of groups) {
    const key = `${group.kind} ${group.id}`
    const kept = distinct.get(key)
    if (kept === undefined || (group.rank ?? 0) > (kept.rank ?? 0)) distinct.set(key, group)
  }
  const capacity = new Map<ComponentKind, number>()
  return [...distinct.values()].map((group) => {
    const left = capacity.get(group.kind) ?? limit
    const items = group.items.slice(0, left)
    capacity.set(group.kind, left - items.length)
    return { ...group, items }
  })
}

/** `others` are the refs that belong to no source of this process. */
async function actOnOwnSources({ kind, action, refs }: AttentionRequest): Promise<{ results: AttentionResult[]; others: string[] }> {
  const results: AttentionResult[] = []
  const others = new Set(refs)
  for (const source of openSources()) {
    if (source.kind !== kind || source.act === undefined || others.size === 0) continue
    for (const result of await source.act(action, [...others])) if (others.delete(result.ref)) results.push(result)
  }
  return { results, others: [...others] }
}
