/**
 * Returns true if a value has a `then` method. This includes promises from other realms or libraries, and lazy queries
 * that run when they are awaited.
 */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return (typeof value === 'object' || typeof value === 'function') && value !== null && 'then' in value && typeof value.then === 'function'
}
