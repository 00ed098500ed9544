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
const markedCalls = 1_000

interface Call {
  readonly marked: boolean
  stray: { readonly error: unknown } | null
}

const origin = new AsyncLocalStorage<Call>()
const underWay = new Set<Call>()
let toMark = 0

/** A promise was rejected meanwhile, and it is not known whose it was: nobody is to blame, and the batch has to be repeated. */
export class InDoubt extends Error {
  readonly error: unknown
  constructor(error: unknown) {
    super('A promise was rejected while handlers were running, and may belong to one of them')
    this.name = 'InDoubt'
    this.error = error
  }
}

/** Calls the handlers of a batch. Throws 'HandlerFailed' when they leave a rejected promise behind, and 'InDoubt' when they may have. */
export async function whole<Work>(handlers: () => Promise<Work>): Promise<Work> {
  const call: Call = { marked: toMark > 0, stray: null }
  if (call.marked) toMark -= 1
  underWay.add(call)
  try {
    const work = await (call.marked ? origin.run(call, handlers) : handlers())
    // Only after a turn of the event loop is it known that a promise was rejected and that nobody awaits it.
    await new Promise(setImmediate)
    if (call.stray !== null) throw call.marked ? new HandlerFailed(call.stray.error) : new InDoubt(call.stray.error)
    return work
  } finally {
    underWay.delete(call)
    if (call.marked && toMark === 0 && underWay.size === 0) origin.disable()
  }
}

/** Called by the process with every such rejection, where it comes up. False when no batch answers for it for sure. */
export function blame(error: unknown): boolean {
  if (underWay.size === 0) return false
  toMark = markedCalls
  const own = origin.getStore()
  for (const call of underWay) if (call === own || (own === undefined && !call.marked)) call.stray ??= { error }
  return own !== undefined && underWay.has(own)
}
