/** What the event streams of outcomes and of live queries have in common (HTML Living Standard, 9.2). */
import type { IncomingMessage } from 'node:http'
import type { Problem } from './problem-document.ts'

export const streamHeaders = {
  'content-type': 'text/event-stream; charset=utf-8',
  'cache-control': 'no-cache, no-transform',
  'x-accel-buffering': 'no',
}

export function wantsEvents({ method, headers }: Pick<IncomingMessage, 'method' | 'headers'>): boolean {
  return method === 'GET' && headers.accept?.toLowerCase().includes('text/event-stream') === true
}

/** Returns the last event of a stream, after which a browser reconnects in `retryMs` milliseconds. */
export function problemEvent(problem: Problem, retryMs: number, name = 'problem'): string {
  return `retry: ${retryMs}\nevent: ${name}\ndata: ${JSON.stringify(problem)}\n\n`
}
