/** Unusual values that code may throw instead of a plain `Error`, each with the message that Headrace must report for it. */
import { runInNewContext } from 'node:vm'

const throwOnRead = (): never => {
  throw new Error('looked at')
}

function revoked(): object {
  const { proxy, revoke } = Proxy.revocable({}, {})
  revoke()
  return proxy
}

// biome-ignore lint/suspicious/useErrorMessage: so does Node.js make it
const aggregate = (...errors: Error[]): Error => new AggregateError(errors)

function circularError(): Error {
  const error = aggregate()
  return Object.assign(error, { errors: [error], cause: error })
}

const unreadable = (field: string, error = new Error('hidden')): Error => Object.defineProperty(error, field, { get: throwOnRead })

/** Each value is created by a function, because the test runner fails if it receives a revoked Proxy as test data. */
export const oddThrows: readonly { readonly name: string; readonly make: () => unknown; readonly reason: string }[] = [
  { name: 'the groups of a match', make: () => /(?<status>\d+)/.exec('502')?.groups, reason: '{ status: 502 }' },
  { name: 'a plain object', make: () => ({ code: 'declined', password: 'hunter2' }), reason: '{ code: declined, password }' },
  { name: 'an error whose message throws', make: () => unreadable('message'), reason: 'Error without a message' },
  { name: 'an error whose name throws', make: () => unreadable('name'), reason: 'hidden' },
  { name: 'an error whose cause throws', make: () => unreadable('cause'), reason: 'hidden' },
  { name: 'an error whose message is a list', make: () => Object.assign(new Error('x'), { message: ['a', 'b'] }), reason: 'a; b' },
  { name: 'a frozen error', make: () => Object.freeze(new Error('frozen')), reason: 'frozen' },
  { name: 'an error from another realm', make: () => runInNewContext('new TypeError("foreign")'), reason: 'foreign' },
  { name: 'errors without a message', make: () => aggregate(new Error('one'), new Error('two')), reason: 'one; two' },
  { name: 'a cycle of errors', make: circularError, reason: 'AggregateError without a message' },
  { name: 'a revoked Proxy', make: revoked, reason: 'an object that cannot be read' },
  { name: 'a symbol', make: () => Symbol('odd'), reason: 'Symbol(odd)' },
  { name: 'a bigint', make: () => 7n, reason: '7' },
  { name: 'an empty string', make: () => '', reason: 'no reason given' },
  { name: 'a string that cannot be stored', make: () => 'a\0b\uD800', reason: 'a\uFFFDb\uFFFD' },
]
