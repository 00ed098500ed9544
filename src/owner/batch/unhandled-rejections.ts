/**
 * Finds out whose a rejected promise was that nobody awaited. A handler that left
 * one behind has done half of its work, and its batch must not commit. But schemas
 * run in the same process, and what earlier handlers have left running, and our own
 * code: no batch answers for theirs.
 *
 * Node tells where a promise comes from when an AsyncLocalStorage is in use, which
 * makes every promise of the process slower on Node 20 and 22 (an await takes 0.3 µs
 * in place of 0.1). So handlers are called without one until the first such
 * rejection. A call that it meets is in doubt and has to be repeated; that one and
 * the next ones are marked, and are blamed for nothing but their own.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import { HandlerFailed } from './attempt-state.ts'

/** Calls that are marked after a rejection. */
const trackedCallsAfterRejection = 1_000

interface HandlerCall {
  readonly isTracked: boolean
  rejection: { readonly error: unknown } | null
}

const callStorage = new AsyncLocalStorage<HandlerCall>()
const activeCalls = new Set<HandlerCall>()
let callsToTrack = 0

/** A promise was rejected meanwhile, and it is not known whose it was: nobody is to blame, and the batch has to be repeated. */
export class UnattributedRejection extends Error {
  readonly error: unknown
  constructor(error: unknown) {
    super('A promise was rejected while handlers were running, and may belong to one of them')
    this.name = 'UnattributedRejection'
    this.error = error
  }
}

/** Calls the handlers of a batch. Throws 'HandlerFailed' when they leave a rejected promise behind, and 'UnattributedRejection' when they may have. */
export async function trackRejections<Work>(handlers: () => Promise<Work>): Promise<Work> {
  const call: HandlerCall = { isTracked: callsToTrack > 0, rejection: null }
  if (call.isTracked) callsToTrack -= 1
  activeCalls.add(call)
  try {
    const work = await (call.isTracked ? callStorage.run(call, handlers) : handlers())
    // Only after a turn of the event loop is it known that a promise was rejected and that nobody awaits it.
    await new Promise(setImmediate)
    if (call.rejection !== null)
      throw call.isTracked ? new HandlerFailed(call.rejection.error) : new UnattributedRejection(call.rejection.error)
    return work
  } finally {
    activeCalls.delete(call)
    if (call.isTracked && callsToTrack === 0 && activeCalls.size === 0) callStorage.disable()
  }
}

/** Called by the process with every such rejection, where it comes up. False when no batch answers for it for sure. */
export function attributeRejection(error: unknown): boolean {
  if (activeCalls.size === 0) return false
  callsToTrack = trackedCallsAfterRejection
  const source = callStorage.getStore()
  for (const call of activeCalls) if (call === source || (source === undefined && !call.isTracked)) call.rejection ??= { error }
  return source !== undefined && activeCalls.has(source)
}
