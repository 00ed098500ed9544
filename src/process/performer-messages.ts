/** The messages between the owner and a performer process. They travel in groups, over the IPC channel of `fork`. */
import type { QueryMessage } from '../link/contract.ts'
import type { PerformCall, PerformEnd } from '../link/perform-contract.ts'

export const performerTickMs = 250

export type ToPerformer =
  | { readonly kind: 'call'; readonly number: number; readonly call: PerformCall }
  | { readonly kind: 'result'; readonly number: number; readonly result: string; readonly error?: undefined }
  | { readonly kind: 'result'; readonly number: number; readonly error: string }

export type FromPerformer =
  | { readonly kind: 'heartbeat' }
  /**
   * `wasBlocked` is true if the event loop was blocked for much of the call's timeout, by this call or by another one.
   * `overruns` is true if the call's code is still running. The message 'returned' then reports its end.
   */
  | { readonly kind: 'end'; readonly number: number; readonly end: PerformEnd; readonly wasBlocked: boolean; readonly overruns: boolean }
  | { readonly kind: 'returned'; readonly number: number }
  | { readonly kind: 'query'; readonly call: number; readonly number: number; readonly message: QueryMessage }

/** Returns a function that collects the messages of one turn of the event loop, and passes them to `write` together. */
export function groupedSender<Message>(write: (messages: Message[]) => unknown): (message: Message) => void {
  const messages: Message[] = []
  return (message) => {
    if (messages.push(message) === 1) setImmediate(() => write(messages.splice(0)))
  }
}
