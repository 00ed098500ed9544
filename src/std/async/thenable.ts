/** What can be awaited: a promise, also of another realm or library, or a query that runs once somebody awaits it. */
export function isThenable(value: unknown): value is PromiseLike<unknown> {
  return (typeof value === 'object' || typeof value === 'function') && value !== null && 'then' in value && typeof value.then === 'function'
}
