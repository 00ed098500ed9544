/** A promise together with its `resolve` and `reject` functions. */
export interface Deferred<T> {
  readonly promise: Promise<T>
  resolve(value: T | PromiseLike<T>): void
  reject(error: unknown): void
}

export const deferred = <T>(): Deferred<T> => Promise.withResolvers<T>()
