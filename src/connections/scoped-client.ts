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
  readonly givesBack: ReadonlySet<PropertyKey>
}

export const postgresMethods: ClientMethods = { sends: new Set(['query', 'end']), givesBack: new Set(['release']) }

export const mysqlMethods: ClientMethods = {
  sends: new Set(['query', 'execute', 'prepare', 'beginTransaction', 'commit', 'rollback', 'changeUser', 'reset', 'destroy']),
  // `end` releases a connection of a pool, too.
  givesBack: new Set(['release', 'end', Symbol.asyncDispose]),
}

/** Methods that make a statement, or something that keeps statements. */
const prepares = new Set<PropertyKey>(['prepare', 'createTagStore'])

/**
 * Runs `run` with `client`. Once it has ended, or `isOver` says so, what sends is
 * refused with 'transaction-closed'.
 */
export async function lend<Client extends object, T>(
  client: Client,
  methods: ClientMethods,
  run: (client: Client) => Promise<T>,
  isOver = (): boolean => false,
): Promise<T> {
  let ended = false
  const mustGoOn = (): void => {
    if (ended || isOver())
      throw new HeadraceError(
        'transaction-closed',
        'This call was not sent: its transaction has ended. Await every statement before the function returns, even when another statement fails. Do not send a statement that ends the transaction.',
      )
  }
  try {
    return await run(lentClient(client, methods, mustGoOn))
  } finally {
    ended = true
  }
}

/**
 * `mustGoOn` throws when a call may not be sent, or gives a promise that the call has
 * to wait for; `target` is the client, or a statement. `refuse` answers a call for
 * which it has thrown.
 */
export function lentClient<Client extends object>(
  client: Client,
  { sends, givesBack }: ClientMethods,
  mustGoOn: (target: object, given: readonly unknown[]) => unknown,
  refuse: (error: unknown, given: readonly unknown[]) => unknown = refuser(),
): Client {
  const lentStatement = (statement: object): object => lentClient(statement, { sends, givesBack: new Set() }, mustGoOn, refuse)
  return new Proxy(client, {
    get(target, name) {
      const value: unknown = Reflect.get(target, name, target)
      if (typeof value !== 'function' || name === 'constructor') return value
      if (givesBack.has(name)) return async () => {}
      if (!sends.has(name)) return value.bind(target)
      return (...given: unknown[]): unknown => {
        const send = (): unknown => {
          const made = Reflect.apply(value, target, given) as object | PromiseLike<object>
          if (!prepares.has(name)) return made
          return 'then' in made ? made.then(lentStatement) : lentStatement(made)
        }
        let ready: unknown
        try {
          ready = mustGoOn(target, given)
        } catch (error) {
          return refuse(error, given)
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
function refuser(): (error: unknown, given: readonly unknown[]) => unknown {
  let isTold = false
  const tell = (error: Error): void => {
    if (!isTold) process.emitWarning(error)
    isTold = true
  }
  return (error, given) => {
    const callback = given.at(-1)
    const query = given[0] as { handleError?: (error: unknown) => void } | undefined
    const isQuery = typeof query?.handleError === 'function'
    if (typeof callback === 'function') process.nextTick(callback, error)
    else if (isQuery) process.nextTick(() => query.handleError?.(error))
    else return new Refusal(error as Error, tell)
    return isQuery ? query : undefined
  }
}

/**
 * A rejected promise that does not end the process when nobody awaits it, as code
 * does that has sent several calls and awaits the first. It calls `unheard` instead.
 */
class Refusal extends Promise<never> {
  static override readonly [Symbol.species] = Promise
  #isHeard = false

  constructor(error: Error, unheard: (error: Error) => void) {
    super((_, reject) => reject(error))
    super.then(null, () => {})
    setImmediate(() => {
      if (!this.#isHeard) unheard(error)
    })
  }

  // biome-ignore lint/suspicious/noThenProperty: whoever awaits it calls this.
  override then<Value, Reason>(...heard: Parameters<Promise<never>['then']>): Promise<Value | Reason> {
    this.#isHeard = true
    return super.then(...heard) as Promise<Value | Reason>
  }
}
