/** Where traces of commands begin: at whoever sends them to the owner. */
import { hasSubscribers, publish } from '../std/diagnostics.ts'
import type { Link } from './contract.ts'

/** Lets whoever traces see a command before it is taken. */
export function withTracing(take: Link['take']): Link['take'] {
  return (message, caller) => {
    if (!hasSubscribers('headrace:request')) return take(message, caller)
    const request = { message, caller }
    publish('headrace:request', () => request)
    return take(request.message, request.caller)
  }
}
