/**
 * The client of a driver library, lent to code of the app for one transaction. The
 * code may go on after it: what that sent would be true at once, or part of the
 * transaction of somebody else. So it is refused.
 */
import { HeadraceError } from '../std/errors/errors.ts'

/** How a driver library calls the methods of its client. */
export interface ClientMethods {
  /** They send, or end the session: those of the client, and of the statements that it prepares. */
  readonly sends: ReadonlySet<PropertyKey>
  /** They give the client back, or close one that is shared. That is left to the lender: code of the app calls them by habit. */
  readonly releases: ReadonlySet<PropertyKey>
}

export const postgresMethods: ClientMethods = { sends: new Set(['query', 'end']), releases: new Set(['release']) }

export const mysqlMethods: ClientMethods = {
  sends: new Set(['query', 'execute', 'prepare', 'beginTransaction', 'commit', 'rollback', 'changeUser', 'reset', 'destroy']),
  // `end` releases a connection of a pool, too.
  releases: new Set(['release', 'end', Symbol.asyncDispose]),
}

/** Methods that make a statement, or something that keeps statements. */
const prepares = new Set<PropertyKey>(['prepare', 'createTagStore'])

/**
 * Runs `run` with `client`. Once it has ended, or `hasEnded` says so, what sends is
 * refused with 'transaction-closed'.
 */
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
 * `checkOpen` throws when a call may not be sent, or gives a promise that the call has
 * to wait for; `target` is the client, or a statement. `refuse` answers a call for
 * which it has thrown.
 */
export function scopedClient<Client extends object>(
  client: Client,
  { sends, releases }: ClientMethods,
  checkOpen: (target: object, args: readonly unknown[]) => unknown,
  refuse: (error: unknown, args: readonly unknown[]) => unknown = createRejecter(),
): Client {
  const scopedStatement = (statement: object): object => scopedClient(statement, { sends, releases: new Set() }, checkOpen, refuse)
  return new Proxy(client, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name, target)
      if (typeof value !== 'function' || name === 'constructor') return value
      if (releases.has(name)) return async () => {}
      if (!sends.has(name)) return value.bind(target)
      return (...args: unknown[]): unknown => {
        const send = (): unknown => {
          const result = Reflect.apply(value, target, args) as object | PromiseLike<object>
          if (!prepares.has(name)) return result
          return 'then' in result ? result.then(scopedStatement) : scopedStatement(result)
        }
        let ready: unknown
        try {
          ready = checkOpen(target, args)
        } catch (error) {
          return refuse(error, args)
        }
        if (!(ready instanceof Promise)) return send()
        const sent: Promise<unknown> = ready.then(send, (error: unknown) => {
          // The transaction has failed, and says so: nobody need hear it here.
          sent.catch(() => {})
          throw error
        })
        return sent
      }
    },
  })
}

/**
 * Refuses as `pg` and `mysql2` tell an error: never by a throw, which would pass by
 * the `catch` of a promise. Of the promises that nobody awaits, the first is told by
 * a warning of the process.
 */
function createRejecter(): (error: unknown, args: readonly unknown[]) => unknown {
  let hasWarned = false
  const warnOnce = (error: Error): void => {
    if (!hasWarned) process.emitWarning(error)
    hasWarned = true
  }
  return (error, args) => {
    const callback = args.at(-1)
    const query = args[0] as { handleError?: (error: unknown) => void } | undefined
    const isQuery = typeof query?.handleError === 'function'
    if (typeof callback === 'function') process.nextTick(callback, error)
    else if (isQuery) process.nextTick(() => query.handleError?.(error))
    else return new TrackedRejection(error as Error, warnOnce)
    return isQuery ? query : undefined
  }
}

/**
 * A rejected promise that does not end the process when nobody awaits it, as code
 * does that has sent several calls and awaits the first. It calls `onUnhandled` instead.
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
