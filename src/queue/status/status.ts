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
import { checkNames, checkWhole } from '../../std/options/bounds.ts'
import { isThenable } from '../../std/async/thenable.ts'
import { Wakeup } from '../../std/async/wakeup.ts'
import { unless } from '../../std/async/timeout.ts'
import type { QueueTopic, Standing } from '../contract.ts'
import { keptIn, type MessageStatus, unknown } from './status-contract.ts'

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

interface Look {
  readonly status: MessageStatus
  readonly queued: Standing['queued']
  /** Its end is kept, and it is about to leave the queue. Nothing tells when it has. */
  readonly isLeaving?: boolean
}

const open: MessageStatus = Object.freeze({ ...unknown, state: 'open' })
const waitMsMax = 24 * 3_600_000
/** How long the word of the engine is trusted that a status changes, in milliseconds. */
const trustMs = 5_000

const hasEnded = ({ state }: MessageStatus): boolean => state !== 'open' && state !== 'unknown'

/** `followed`: the job that was queued at the last look. */
async function lookAt(topic: QueueTopic, group: string, id: string, followed: string | undefined): Promise<Look> {
  const { status: text, queued } = await (topic.standing?.(group, id, followed) ?? presumed(topic, group, id))
  const { job, death, ...status } = keptIn(text)
  if (typeof queued === 'string') return { queued, status: hasEnded(status) ? status : unknown }
  if (job !== queued.job) return { queued, status: job === followed && hasEnded(status) ? status : open }
  if (status.state === 'open' || (status.state === 'done' && job === '')) return { queued, status }
  // Consumers of 0.2.0 name no stay.
  const isLeaving = status.state === 'done' || (status.state === 'dead' && (death ?? queued.stay) === queued.stay)
  return { queued, isLeaving, status: isLeaving ? { ...open, progress: status.progress } : open }
}

async function presumed(topic: QueueTopic, group: string, id: string): Promise<Standing> {
  const status = await topic.status(group, id)
  return { status, queued: hasEnded(keptIn(status)) ? 'gone' : { job: '', stay: '' } }
}

/** A copy of the statuses may lack what the caller has just done. Catching up is a write, so it is left out where an older answer does no harm. */
async function firstLook(topic: QueueTopic, group: string, id: string, { waitMs = 0, signal }: StatusOptions): Promise<Look> {
  const look = await lookAt(topic, group, id, undefined)
  const { state } = look.status
  const isHarmless = topic.reusesIds === true ? state === 'open' && waitMs === 0 : state === 'open' || state === 'done'
  if (isHarmless || topic.catchUpStatuses === undefined) return look
  const again = topic.catchUpStatuses().then(() => lookAt(topic, group, id, undefined))
  return signal === undefined ? again : unless(again, signal, (): Look => ({ status: unknown, queued: 'unseen' }))
}

/** The status of a message: at its end, or when the time is up. */
export async function statusOf(topic: QueueTopic, group: string, id: string, options: StatusOptions): Promise<MessageStatus> {
  checkNames('status', options, ['group', 'waitMs', 'signal', 'onProgress'])
  const { waitMs = 0, signal, onProgress } = options
  checkWhole('waitMs', waitMs, 0, waitMsMax)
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
    let told = 'null'
    let followed: string | undefined
    let leavingLooks = 0
    for (let look = await firstLook(topic, group, id, options); ; look = await lookAt(topic, group, id, followed)) {
      const { status, queued, isLeaving } = look
      if (failures.length > 0) throw failures[0]
      const progress = JSON.stringify(status.progress)
      const telling = progress === told || status.progress === null ? undefined : onProgress?.(status.progress)
      if (isThenable(telling)) Promise.resolve(telling).catch(fail)
      told = progress
      const leftMs = deadline - performance.now()
      // One that was never seen may still come: from an outbox, or with the commit of a transaction.
      const hasLeft = queued === 'gone' && followed !== undefined
      if (hasEnded(status) || hasLeft || leftMs <= 0 || signal?.aborted === true) return status
      if (typeof queued !== 'string') followed = queued.job
      leavingLooks = isLeaving === true ? leavingLooks + 1 : 0
      await wakeup.wait({ signal, ms: Math.min(leftMs, trustMs, isLeaving === true ? 2 ** leavingLooks : trustMs) })
    }
  } finally {
    stop?.()
  }
}
