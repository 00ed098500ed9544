/**
 * Wraps a database driver's client so that app code can use it for one transaction only. App code may keep running
 * after the transaction has ended. A statement sent at that point would commit immediately, or become part of an
 * unrelated transaction, so the wrapper refuses it.
 */
import { AsyncResource } from 'node:async_hooks'
import { HeadraceError } from '../std/errors/errors.ts'

/** The names of the client methods that the wrapper intercepts for one driver library. */
export interface ClientMethods {
  /** The methods of the client and of its prepared statements that send to the server or close the session. */
  readonly sends: ReadonlySet<PropertyKey>
  /**
   * The methods that return the client to its pool or close a shared client. App code often calls them out of habit.
   * The wrapper ignores these calls, because only the code that acquired the client may release it.
   */
  readonly releases: ReadonlySet<PropertyKey>
  /** The property that holds the same connection with a callback API. Its methods return emitters, so they cannot be delayed. */
  readonly callbackApi?: string | undefined
  /** Called with the value of each promise that a sending method has returned. */
  readonly onResult?: ((result: unknown) => void) | undefined
}

export const postgresMethods: ClientMethods = { sends: new Set(['query', 'end']), releases: new Set(['release']) }

export const mysqlMethods: ClientMethods = {
  sends: new Set(['query', 'execute', 'prepare', 'beginTransaction', 'commit', 'rollback', 'changeUser', 'reset', 'destroy']),
  // On a pooled `mysql2` connection, `end` also releases the connection.
  releases: new Set(['release', 'end', Symbol.asyncDispose]),
  callbackApi: 'connection',
}

/** SQLite runs an iterator's statement in these methods. */
const iteratorMethods: ClientMethods = { sends: new Set(['next', 'toArray']), releases: new Set() }

type CheckOpen = (target: object, args: readonly unknown[]) => unknown

/** The methods that return a prepared statement or a cache of prepared statements. Their results are wrapped too. */
const prepares = new Set<PropertyKey>(['prepare', 'createTagStore'])

/** After `run` has finished, or once `hasEnded` returns true, the wrapper refuses to send, with 'transaction-closed'. */
export async function withScopedClient<Client extends object, T>(
  client: Client,
  methods: ClientMethods,
  run: (client: Client) => Promise<T>,
  hasEnded = (): boolean => false,
): Promise<T> {
  let ended = false
  const checkOpen = (): void => {
    if (ended || hasEnded())
      throw new HeadraceError(
        'transaction-closed',
        'This call was not sent: its transaction has ended. Await every statement before the function returns, even when another statement fails. Do not send a statement that ends the transaction.',
      )
  }
  try {
    return await run(scopedClient(client, methods, checkOpen))
  } finally {
    ended = true
  }
}

/**
 * Returns a proxy of `client` that calls `checkOpen` before it sends anything. `checkOpen` throws to refuse the call,
 * or returns a promise that the call must wait for. Its `target` argument is the object that was called: the client or
 * a prepared statement. If `checkOpen` throws, `refuse` produces the result of the call.
 */
export function scopedClient<Client extends object>(
  client: Client,
  methods: ClientMethods,
  checkOpen: CheckOpen,
  refuse: (error: unknown, args: readonly unknown[]) => unknown = createRejecter(),
): Client {
  const { onResult } = methods
  const wrap = (object: object, { sends, releases, callbackApi }: ClientMethods, check: CheckOpen): object =>
    new Proxy(object, {
      get(target, name, proxy) {
        /** A chained method returns its object, and a statement can refer to its client. Neither may escape the wrapper. */
        const keepWrapped = (each: unknown): unknown => (each === target ? proxy : each === client ? scoped : each)
        const value: unknown = Reflect.get(target, name, target)
        if (name === callbackApi && value instanceof Object) return wrap(value, { sends, releases }, withoutWaiting(check))
        if (typeof value !== 'function' || name === 'constructor') return keepWrapped(value)
        if (releases.has(name)) return ignoreRelease
        // `mysql2` would create a new client with the promise API.
        if (name === 'promise') return () => scoped
        if (!sends.has(name)) return (...args: unknown[]) => keepWrapped(Reflect.apply(value, target, args))
        const wrapStatement = (statement: object): object => wrap(statement, { sends, releases: new Set() }, check)
        return (...given: unknown[]): unknown => {
          const args = withBoundCallback(given, prepares.has(name) ? wrapStatement : undefined)
          const send = (): unknown => {
            const result = Reflect.apply(value, target, args) as object | PromiseLike<object>
            if (name === 'iterate') {
              // Helpers such as `map` call the iterator's own `next`, so a proxy around the iterator would not see them.
              const { next, toArray } = wrap(result, iteratorMethods, () => check(target, args)) as Record<'next' | 'toArray', unknown>
              return Object.defineProperties(result, { next: { value: next }, toArray: { value: toArray } })
            }
            if (!prepares.has(name)) return onResult !== undefined && result instanceof Promise ? observed(result, onResult) : result
            // A driver that has passed an error to the callback returns nothing.
            return result && ('then' in result ? result.then(wrapStatement) : wrapStatement(result))
          }
          let ready: unknown
          try {
            ready = check(target, args)
          } catch (error) {
            return refuse(error, args)
          }
          if (!(ready instanceof Promise)) return send()
          const sent: Promise<unknown> = ready.then(send, (error: unknown) => {
            // The transaction has failed and reports this error itself, so prevent an unhandled rejection here.
            sent.catch(() => {})
            throw error
          })
          return sent
        }
      },
    })
  const scoped = wrap(client, methods, checkOpen) as Client
  return scoped
}

async function ignoreRelease(callback?: unknown): Promise<void> {
  if (typeof callback === 'function') process.nextTick(callback)
}

function withoutWaiting(check: CheckOpen): CheckOpen {
  return (target, args) => void Promise.resolve(check(target, args)).catch(() => {})
}

/** Binds a call's callback to the caller's async context, because a driver would run it in the context of its socket. */
function withBoundCallback(args: readonly unknown[], wrapResult?: (result: object) => object): readonly unknown[] {
  const index = args.findLastIndex((each) => typeof each === 'function')
  const callback = args[index]
  if (typeof callback !== 'function') return args
  const wrapping = (error: unknown, result?: object): unknown => callback(error, result && wrapResult?.(result))
  return args.with(index, AsyncResource.bind(wrapResult === undefined ? (callback as () => unknown) : wrapping))
}

async function observed(running: Promise<unknown>, onResult: (result: unknown) => void): Promise<unknown> {
  const result = await running
  onResult(result)
  return result
}

/**
 * Creates a function that fails a call in the same way as `pg` and `mysql2` do. It never throws synchronously, because
 * that would bypass a promise's `catch` handler. The first rejected promise that is not awaited is reported as a
 * process warning.
 */
function createRejecter(): (error: unknown, args: readonly unknown[]) => unknown {
  let hasWarned = false
  const warnOnce = (error: Error): void => {
    if (!hasWarned) process.emitWarning(error)
    hasWarned = true
  }
  return (error, args) => {
    const callback = args.findLast((each) => typeof each === 'function')
    const query = args[0] as { handleError?: (error: unknown) => void } | undefined
    const isQuery = typeof query?.handleError === 'function'
    if (typeof callback === 'function') process.nextTick(callback, error)
    else if (isQuery) process.nextTick(() => query.handleError?.(error))
    else return new TrackedRejection(error as Error, warnOnce)
    return isQuery ? query : undefined
  }
}

/**
 * A rejected promise that calls `onUnhandled` instead of crashing the process if it is never awaited. That happens when
 * app code starts several calls and awaits only the first.
 */
class TrackedRejection extends Promise<never> {
  static override readonly [Symbol.species] = Promise
  #isHandled = false

  constructor(error: Error, onUnhandled: (error: Error) => void) {
    super((_, reject) => reject(error))
    super.then(null, () => {})
    setImmediate(() => {
      if (!this.#isHandled) onUnhandled(error)
    })
  }

  // biome-ignore lint/suspicious/noThenProperty: whoever awaits it calls this.
  override then<Value, Reason>(...handlers: Parameters<Promise<never>['then']>): Promise<Value | Reason> {
    this.#isHandled = true
    return super.then(...handlers) as Promise<Value | Reason>
  }
}
