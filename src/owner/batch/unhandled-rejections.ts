/**
 * Traces an unhandled promise rejection to the batch that caused it. A handler that leaves such a rejection has done
 * only part of its work, so its batch must not commit. But the same process also runs schemas, work left over from
 * earlier handlers, and Headrace's own code. A rejection from those sources must not fail a batch.
 *
 * An AsyncLocalStorage reveals where a promise was created. Handlers run without it until the first unhandled
 * rejection. A batch that is running at that moment may or may not be the cause, and must be retried. The retry and the
 * following batches are *tracked* with the AsyncLocalStorage, and fail only for their own rejections.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { HandlerFailed } from './attempt-state.ts'

const trackedCallsAfterRejection = 1_000

interface HandlerCall {
  readonly isTracked: boolean
  rejection: { readonly error: unknown } | null
}

const callStorage = new AsyncLocalStorage<HandlerCall>()
const activeCalls = new Set<HandlerCall>()
let callsToTrack = 0

/** The rejection occurred while the handlers were running. No command counts as failed, and the batch must be retried. */
export class UnattributedRejection extends Error {
  readonly error: unknown
  constructor(error: unknown) {
    super('A promise was rejected while handlers were running, and may belong to one of them')
    this.name = 'UnattributedRejection'
    this.error = error
  }
}

/** Throws `HandlerFailed` if the handlers have caused an unhandled rejection, and `UnattributedRejection` if they may have. */
export async function trackRejections<Work>(handlers: () => Promise<Work>): Promise<Work> {
  const call: HandlerCall = { isTracked: callsToTrack > 0, rejection: null }
  if (call.isTracked) callsToTrack -= 1
  activeCalls.add(call)
  try {
    const work = await (call.isTracked ? callStorage.run(call, handlers) : handlers())
    // Node reports an unhandled rejection only after a turn of the event loop.
    await new Promise(setImmediate)
    if (call.rejection !== null)
      throw call.isTracked ? new HandlerFailed(call.rejection.error) : new UnattributedRejection(call.rejection.error)
    return work
  } finally {
    activeCalls.delete(call)
    if (call.isTracked && callsToTrack === 0 && activeCalls.size === 0) callStorage.disable()
  }
}

/**
 * The process calls this for every unhandled rejection, in the async context of that rejection. Returns true only if a
 * running batch is certainly the cause.
 */
export function attributeRejection(error: unknown): boolean {
  if (activeCalls.size === 0) return false
  callsToTrack = trackedCallsAfterRejection
  const source = callStorage.getStore()
  for (const call of activeCalls) if (call === source || (source === undefined && !call.isTracked)) call.rejection ??= { error }
  return source !== undefined && activeCalls.has(source)
}
