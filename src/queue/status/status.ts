/**
 * How a message stands, for whoever follows it.
 *
 * Only tracked messages have a status, so that others cost nothing. The engine keeps
 * it as a text (`status-writer.ts`), and knows whether the message is still in the queue.
 * The answer comes from both:
 *
 * | kept | the message is queued | it is not |
 * |---|---|---|
 * | nothing, or a progress | open | unknown |
 * | done, of an id that stays for good | done: this is a repetition | done |
 * | any other end | open | that end |
 *
 * So who hears that a job has ended can publish its id again at once.
 */
import { checkNames, checkInteger } from '../../std/options/bounds.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { withAbort } from '../../std/async/timeout.ts'
import type { QueueTopic, Standing } from '../contract.ts'
import { parseStatus, type MessageStatus, unknownStatus } from './status-contract.ts'

export interface StatusOptions {
  /** Default: 'default'. */
  readonly group?: string | undefined
  /** How long to wait for the end of the message, in milliseconds, up to a day. Default: 0. */
  readonly waitMs?: number | undefined
  /** Ends the waiting. */
  readonly signal?: AbortSignal | undefined
  /** Called with each report that is seen while it waits; of many in a row, with the newest. */
  readonly onProgress?: ((progress: unknown) => unknown) | undefined
}

interface StatusSnapshot {
  readonly status: MessageStatus
  readonly queued: Standing['queued']
  /** Its end is kept, and it is about to leave the queue. Nothing tells when it has. */
  readonly isLeaving?: boolean
}

const openStatus: MessageStatus = Object.freeze({ ...unknownStatus, state: 'open' })
const waitMsMax = 24 * 3_600_000
/** How long the word of the engine is trusted that a status changes, in milliseconds. */
const pollIntervalMs = 5_000

const hasEnded = ({ state }: MessageStatus): boolean => state !== 'open' && state !== 'unknown'

/** `followedJob`: the job that was queued at the last look. */
async function readStatus(topic: QueueTopic, group: string, id: string, followedJob: string | undefined): Promise<StatusSnapshot> {
  const { status: text, queued } = await (topic.standing?.(group, id, followedJob) ?? inferQueueStatus(topic, group, id))
  const { job, death, ...status } = parseStatus(text)
  if (typeof queued === 'string') return { queued, status: hasEnded(status) ? status : unknownStatus }
  if (job !== queued.job) return { queued, status: job === followedJob && hasEnded(status) ? status : openStatus }
  if (status.state === 'open' || (status.state === 'done' && job === '')) return { queued, status }
  // Consumers of 0.2.0 name no stay.
  const isLeaving = status.state === 'done' || (status.state === 'dead' && (death ?? queued.stay) === queued.stay)
  return { queued, isLeaving, status: isLeaving ? { ...openStatus, progress: status.progress } : openStatus }
}

async function inferQueueStatus(topic: QueueTopic, group: string, id: string): Promise<Standing> {
  const status = await topic.status(group, id)
  return { status, queued: hasEnded(parseStatus(status)) ? 'gone' : { job: '', stay: '' } }
}

/** A copy of the statuses may lack what the caller has just done. Catching up is a write, so it is left out where an older answer does no harm. */
async function readFirstStatus(
  topic: QueueTopic,
  group: string,
  id: string,
  { waitMs = 0, signal }: StatusOptions,
): Promise<StatusSnapshot> {
  const snapshot = await readStatus(topic, group, id, undefined)
  const { state } = snapshot.status
  const isHarmless = topic.reusesIds === true ? state === 'open' && waitMs === 0 : state === 'open' || state === 'done'
  if (isHarmless || topic.catchUpStatuses === undefined) return snapshot
  const refreshed = topic.catchUpStatuses().then(() => readStatus(topic, group, id, undefined))
  return signal === undefined
    ? refreshed
    : withAbort(refreshed, signal, (): StatusSnapshot => ({ status: unknownStatus, queued: 'unseen' }))
}

/** The status of a message: at its end, or when the time is up. */
export async function statusOf(topic: QueueTopic, group: string, id: string, options: StatusOptions): Promise<MessageStatus> {
  checkNames('status', options, ['group', 'waitMs', 'signal', 'onProgress'])
  const { waitMs = 0, signal, onProgress } = options
  checkInteger('waitMs', waitMs, 0, waitMsMax)
  const deadline = performance.now() + waitMs
  const wakeup = new Wakeup()
  // Before the first look, so that nothing that comes meanwhile is missed.
  const stop = waitMs === 0 ? null : await topic.watchStatus(group, id, () => wakeup.wake())
  const failures: unknown[] = []
  const fail = (error: unknown): void => {
    failures.push(error)
    wakeup.wake()
  }
  try {
    let lastProgress = 'null'
    let followedJob: string | undefined
    let leavingPolls = 0
    for (let snapshot = await readFirstStatus(topic, group, id, options); ; snapshot = await readStatus(topic, group, id, followedJob)) {
      const { status, queued, isLeaving } = snapshot
      if (failures.length > 0) throw failures[0]
      const progress = JSON.stringify(status.progress)
      const notified = progress === lastProgress || status.progress === null ? undefined : onProgress?.(status.progress)
      if (isThenable(notified)) Promise.resolve(notified).catch(fail)
      lastProgress = progress
      const leftMs = deadline - performance.now()
      // One that was never seen may still come: from an outbox, or with the commit of a transaction.
      const hasLeft = queued === 'gone' && followedJob !== undefined
      if (hasEnded(status) || hasLeft || leftMs <= 0 || signal?.aborted === true) return status
      if (typeof queued !== 'string') followedJob = queued.job
      leavingPolls = isLeaving === true ? leavingPolls + 1 : 0
      await wakeup.wait({ signal, ms: Math.min(leftMs, pollIntervalMs, isLeaving === true ? 2 ** leavingPolls : pollIntervalMs) })
    }
  } finally {
    stop?.()
  }
}
