/**
 * The follow-up workload. A task is the input of one command. It says what that command sends and cancels, and how
 * often it fails. A caller sends a tree of tasks, so the rules know everything that must follow from each commit.
 */
import type { RoutedCancel } from '../../../dist/entries/index.js'
import type { Random } from '../../../dist/std/random.js'
import { failures, keys as counterKeys } from '../app.ts'

/** The commands that callers can send: with `run`, with `decide`, and with tables. */
const publicKinds = ['run', 'decide', 'table'] as const
/** The commands with `perform`, which only follow-ups can send. 'fallback' has `onPerformFailed`, and a dead letter of 'blocking' blocks its key. */
const callKinds = ['call', 'fallback', 'blocking'] as const
/** 'bulk' allows many concurrent calls, and is for bursts. */
export type CallKind = (typeof callKinds)[number] | 'bulk'

export interface Task {
  /** Identifies the task in the whole history, independently of the ids that Headrace assigns. */
  readonly label: string
  readonly kind: (typeof publicKinds)[number] | CallKind
  readonly key: string
  readonly afterMs?: number
  readonly name?: string
  /** The number of attempts in which the handler throws. */
  readonly fails?: number
  /** The number of calls for which the service fails, or does not respond in time. */
  readonly callFails?: number
  /** The function that creates the error of a failed call. Default: a plain error. */
  readonly callError?: 'retryLater' | 'giveUp' | undefined
  /** If the command has `onRejected: 'dead-letter'`, the handler rejects only until the operator has seen the dead letter. */
  readonly rejects?: boolean
  readonly cancel?: readonly string[]
  /** Takes the place of `cancel`. Such a cancel is not strict, so the rules count it only from the task that follows it. */
  readonly routedCancel?: RoutedCancel
  /** The name in the routed cancel that was sent just before this task, to the same key. */
  readonly followsCancelOf?: string
  readonly send?: readonly Task[]
}

export const hasPerform = ({ kind }: Pick<Task, 'kind'>): boolean => !publicKinds.some((each) => each === kind)

/** Returns true if the task ends with its rejection, which it does unless its command has `onRejected: 'dead-letter'`. */
export const endsRejected = ({ rejects, kind }: Task): boolean => rejects === true && kind !== 'decide' && kind !== 'blocking'

/** There are few tenants, keys and names, so that the tasks of different callers meet. */
const tenants = ['default', 'ann', 'bob']
const keys = ['x', 'y', 'z']
const names = ['red', 'green', 'blue']
/** More follow-ups than the owner reads from home at once, and than it holds in memory for one tenant. */
const burstSize = 1_100

const delayMs = (random: Random): number => 1 + random.int(random.pick([20, 300, 3_000]))

/** Returns a task that sends nothing. The larger numbers of failures turn the task into a dead letter. */
function leaf(label: string, random: Random, kinds: readonly Task['kind'][] = [...publicKinds, ...callKinds]): Task {
  const picked = random.pick(kinds)
  // A history in which commands must not fail must have no blocked keys either.
  const kind = picked === 'blocking' && failures.max === 0 ? 'call' : picked
  return {
    label,
    kind,
    key: random.pick(keys),
    ...(random.chance(0.15) && { fails: random.pick([1, 1, 2, 4]) }),
    ...(hasPerform({ kind }) &&
      random.chance(0.4) && {
        callFails: random.pick([1, 2, 3, 4]),
        callError: random.pick([undefined, undefined, 'retryLater', 'giveUp'] as const),
      }),
  }
}

function tree(label: string, random: Random, depth: number): Task {
  return {
    ...leaf(label, random),
    ...(random.chance(0.4) && { afterMs: delayMs(random) }),
    ...(random.chance(0.3) && { name: random.pick(names) }),
    ...(random.chance(0.2) && { cancel: [random.pick(names)] }),
    ...(random.chance(0.1) && { rejects: true }),
    send: Array.from({ length: random.int(depth + 1) }, (_, n) => tree(`${label}.${n}`, random, depth - 1)),
  }
}

/** Returns a named follow-up, and another one that cancels or replaces it at about its due time. */
function race(label: string, random: Random): Task[] {
  const afterMs = random.chance(0.3) ? 0 : delayMs(random)
  const named = { ...leaf(`${label}.named`, random, [...publicKinds, ...callKinds]), name: label, afterMs }
  const rival = {
    ...leaf(`${label}.rival`, random, publicKinds),
    afterMs: Math.max(0, afterMs + random.pick([-200, -10, -3, -1, 0, 0, 0, 2, 30, 1_000])),
    ...(random.chance(0.6) ? { cancel: [label] } : { send: [{ ...leaf(`${label}.newer`, random), name: label, afterMs }] }),
  }
  return random.shuffle([named, rival])
}

/** Returns follow-ups without a delay, each of which sends the next one. */
function chain(label: string, random: Random, length: number): Task[] {
  return length === 0 ? [] : [{ ...leaf(`${label}.${length}`, random), send: chain(label, random, length - 1) }]
}

function followUpsOf(label: string, random: Random): Task[] {
  const several = (count: number, make: (label: string) => Task | Task[]): Task[] =>
    Array.from({ length: count }, (_, n) => make(`${label}.${n}`)).flat()
  if (random.chance(0.005)) {
    const afterMs = random.pick([0, 100])
    return several(burstSize, (each) => ({ label: each, kind: 'table', key: random.pick(keys), afterMs }))
  }
  return random.pick([
    () => several(1 + random.int(3), (each) => tree(each, random, 2)),
    () => several(1 + random.int(4), (each) => race(each, random)),
    () => several(2 + random.int(8), (each) => leaf(each, random)),
    () => {
      const kinds = [random.pick(callKinds)]
      return several(2 + random.int(6), (each) => leaf(each, random, kinds))
    },
    () => chain(label, random, 2 + random.int(6)),
  ])()
}

/** Returns the task of a caller. It never becomes a dead letter, because the caller would get status 500. */
const callerTask = (id: string, random: Random): Task => ({
  ...leaf(id, random, publicKinds),
  fails: random.pick([0, 0, 0, 0, 1, 2]),
  send: followUpsOf(id, random),
})

/** Returns a burst of calls for the first tenant, and smaller bursts for the others. A burst has one key, and so one partition. */
function bursts(id: string, random: Random): Submission[] {
  const [key, afterMs] = [random.pick(keys), random.pick([0, 100])]
  return random.shuffle([...tenants]).map((tenant, index) => {
    const label = `${id}.${tenant}`
    const length = index === 0 ? burstSize : random.pick([1, 10, 100])
    const send = Array.from(
      { length },
      (_, n): Task => ({ label: `${label}.${n}`, kind: 'bulk', key, afterMs, ...(random.chance(0.01) && { callFails: 1 }) }),
    )
    return { tenant, task: { label, kind: 'table', key, send } }
  })
}

export interface Submission {
  readonly tenant: string
  readonly task: Task
}

/** Returns what a caller sends in one action. */
export const submissionsOf = (id: string, random: Random): Submission[] =>
  random.chance(0.005) ? bursts(id, random) : [{ tenant: random.pick(tenants), task: callerTask(id, random) }]

/**
 * Adapts a tree of tasks to an app with partitions, in which the key of a task selects its partition. The tree gets a
 * few keys at random, so that all partitions get work. A named follow-up must stay in the partition of its sender, and
 * a name counts only there. So the tasks that use names get the key of their sender, and each name includes that key.
 * Some rivals keep their own key instead, and cancel with a routing value.
 */
export function spreadOverPartitions(root: Task, random: Random): Task {
  const spread = new Map(keys.map((key) => [key, `${random.pick(counterKeys)}/task`]))
  const adapt = (task: Task, senderKey?: string): Task => {
    const isRival = task.label.endsWith('.rival')
    if (isRival && task.cancel !== undefined && senderKey !== undefined && random.chance(0.5)) {
      const { cancel, ...rival } = task
      const name = `${senderKey}:${cancel[0]}`
      const next: Task = { label: `${task.label}.next`, kind: random.pick(publicKinds), key: senderKey, followsCancelOf: name }
      return { ...rival, key: spread.get(task.key) as string, routedCancel: { name, routingValue: senderKey }, send: [next] }
    }
    const usesNames = task.name !== undefined || task.cancel !== undefined || isRival
    const key = (usesNames ? senderKey : undefined) ?? (spread.get(task.key) as string)
    return {
      ...task,
      key,
      ...(task.name !== undefined && { name: `${key}:${task.name}` }),
      ...(task.cancel !== undefined && { cancel: task.cancel.map((name) => `${key}:${name}`) }),
      ...(task.send !== undefined && { send: task.send.map((each) => adapt(each, key)) }),
    }
  }
  return adapt(root)
}
