/**
 * Reads the status of a queue message, and optionally waits for the message to finish.
 *
 * Only tracked messages have a status, so untracked messages have no overhead. The engine stores the status as text
 * (see `status-writer.ts`), and knows whether the message is still in the queue. The reported state depends on both:
 *
 * | stored status | the message is queued | the message is not queued |
 * |---|---|---|
 * | none, or a progress report | open | unknown |
 * | done, and ids are never reused | done (a duplicate is queued) | done |
 * | any other final state | open | that final state |
 *
 * So a caller that sees that a job has finished can immediately publish the same id again.
 */
import { checkNames, checkInteger } from '../../../std/options/bounds.ts'
import { isThenable } from '../../../std/async/thenable.ts'
import { Wakeup } from '../../../std/async/wakeup.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import type { QueueTopic, Standing } from '../contract.ts'
import { parseStatus, type MessageStatus, unknownStatus } from './status-contract.ts'

export interface StatusOptions {
  /** The consumer group whose status is read. Default: 'default'. */
  readonly group?: string | undefined
  /** How long to wait for the message to finish, in milliseconds. At most one day. Default: 0. */
  readonly waitMs?: number | undefined
  /** Stops the wait when aborted. */
  readonly signal?: AbortSignal | undefined
  /**
   * Called with each progress report that is seen during the wait. If several reports arrive in quick succession, only
   * the newest is passed.
   */
  readonly onProgress?: ((progress: unknown) => unknown) | undefined
}

interface StatusSnapshot {
  readonly status: MessageStatus
  readonly queued: Standing['queued']
  /**
   * True if the final status is stored and the message is about to leave the queue. The engine sends no notification
   * when the message leaves.
   */
  readonly isLeaving?: boolean
}

const openStatus: MessageStatus = Object.freeze({ ...unknownStatus, state: 'open' })
const waitMsMax = 24 * 3_600_000
/** The status is read again after this time, even without a notification. */
const pollIntervalMs = 5_000

const hasEnded = ({ state }: MessageStatus): boolean => state !== 'open' && state !== 'unknown'

/** `followedJob` is the job that was in the queue when the status was last read. */
async function readStatus(topic: QueueTopic, group: string, id: string, followedJob: string | undefined): Promise<StatusSnapshot> {
  const { status: text, queued } = await (topic.standing?.(group, id, followedJob) ?? inferQueueStatus(topic, group, id))
  const { job, death, ...status } = parseStatus(text)
  if (typeof queued === 'string') return { queued, status: hasEnded(status) ? status : unknownStatus }
  if (job !== queued.job) return { queued, status: job === followedJob && hasEnded(status) ? status : openStatus }
  if (status.state === 'open' || (status.state === 'done' && job === '')) return { queued, status }
  // A stored status may lack `death`.
  const isLeaving = status.state === 'done' || (status.state === 'dead' && (death ?? queued.stay) === queued.stay)
  return { queued, isLeaving, status: isLeaving ? { ...openStatus, progress: status.progress } : openStatus }
}

async function inferQueueStatus(topic: QueueTopic, group: string, id: string): Promise<Standing> {
  const status = await topic.status(group, id)
  return { status, queued: hasEnded(parseStatus(status)) ? 'gone' : { job: '', stay: '' } }
}

/**
 * Some engines read from a copy of the statuses, which may lack the caller's latest changes. Updating that copy
 * requires a write, so the update is skipped if a stale result is harmless.
 */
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

/** Returns the status of a message as soon as the message has finished or `waitMs` has elapsed. */
export async function statusOf(topic: QueueTopic, group: string, id: string, options: StatusOptions): Promise<MessageStatus> {
  checkNames('status', options, ['group', 'waitMs', 'signal', 'onProgress'])
  const { waitMs = 0, signal, onProgress } = options
  checkInteger('waitMs', waitMs, 0, waitMsMax)
  const deadline = performance.now() + waitMs
  const wakeup = new Wakeup()
  // Start watching before the first read, so that no status change is missed.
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
      // Keep waiting for a message that has never been seen in the queue. It may still arrive from an outbox, or when a
      // transaction commits.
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
