/** Starts the trace of a command in the process that sends the command to the owner. */
import { hasSubscribers, publish } from '../std/diagnostics.ts'
import type { Caller, CommandMessage, Link } from './contract.ts'

/** Wraps `take`, so that tracing subscribers see each command first. */
export function withTracing(take: Link['take']): Link['take'] {
  return (message, caller) => {
    if (!hasSubscribers('headrace:request')) return take(message, caller)
    const request = { message, caller }
    publish('headrace:request', () => request)
    return take(request.message, request.caller)
  }
}

declare module '../std/diagnostics.ts' {
  interface DiagnosticEvents {
    /**
     * A command is about to be sent to the owner. A tracing subscriber may replace `message` with a copy that carries the
     * trace context, and `caller` with a wrapper that observes the outcome.
     */
    'headrace:request': { message: CommandMessage; caller: Caller }
  }
}
