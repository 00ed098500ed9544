/**
 * The client that a handler or a query receives: a proxy of the shared PrismaClient. Like Prisma's own promises, an
 * operation is lazy. The proxy records its calls, and a `Scope` replays them when the operation is first awaited.
 *
 * All other members come from the shared client. A method of an extension gets the proxy as `this`, so its operations
 * are bound too.
 */
import { HeadraceError } from '../../../std/errors/errors.ts'
import { type OrmSession, refuseTransactionSettings } from '../session.ts'
import { isModel, type PrismaClient, type Replay, Scope } from './scope.ts'

const operationName =
  /^(find(Unique|First)(OrThrow)?|findMany|(create|update)(Many(AndReturn)?)?|delete(Many)?|upsert|count|aggregate|groupBy|\$(query|execute)Raw(Unsafe|Typed)?)$/

const memberOf = (target: unknown, name: string | symbol): unknown => (target as Record<string | symbol, unknown>)[name]

const thenCall =
  (replay: Replay, name: string, args: unknown[]): Replay =>
  (transaction) => {
    const target = replay(transaction)
    return Reflect.apply(memberOf(target, name) as () => unknown, target, args)
  }

export const bindClient = (client: PrismaClient, session: OrmSession): object => clientIn(new Scope(session), client)

function clientIn(scope: Scope, client: PrismaClient): object {
  const bound = proxyOf(scope, client, client, (transaction) => transaction, {
    $transaction: (work: unknown, options?: object) => runTransaction(scope, client, work, options),
    $extends: (extension: unknown): unknown =>
      typeof extension === 'function' ? extension(bound) : clientIn(scope, client.$extends(extension)),
    // The shared client has no connection, and disconnecting it would end the operations of other handlers.
    $connect: async () => {},
    $disconnect: async () => {},
  })
  return bound
}

/** Binds the client or one of its models. `locate` finds the same object in the client of a transaction. */
function proxyOf(scope: Scope, client: PrismaClient, target: object, locate: Replay, overrides: object = {}): object {
  return new Proxy(overrides, {
    has: (_, name) => name in target,
    get(_, name) {
      if (Object.hasOwn(overrides, name)) return memberOf(overrides, name)
      const value = memberOf(target, name)
      if (typeof name === 'symbol') return value
      if (name === '$parent') return clientIn(scope, value as PrismaClient)
      if (isModel(value)) return proxyOf(scope, client, value, (transaction) => memberOf(transaction, name))
      if (typeof value !== 'function' || !operationName.test(name)) return value
      return (...args: unknown[]) => lazyOperation(scope, client, thenCall(locate, name, args))
    },
  })
}

/** For each operation that has not started, the scope that created it, and the function that starts it in a scope. */
const unstarted = new WeakMap<object, { readonly scope: Scope; start(scope: Scope): Promise<unknown> }>()

function lazyOperation(scope: Scope, client: PrismaClient, replay: Replay): object {
  let result: Promise<unknown> | undefined
  const start = (within: Scope): Promise<unknown> => {
    unstarted.delete(operation)
    result ??= within.run(client, replay)
    return result
  }
  const promise: Promise<unknown> = {
    // biome-ignore lint/suspicious/noThenProperty: awaiting the operation starts it.
    then: (onResult, onError) => start(scope).then(onResult, onError),
    catch: (onError) => start(scope).catch(onError),
    finally: (onEnd) => start(scope).finally(onEnd),
    [Symbol.toStringTag]: 'PrismaPromise',
  }
  // Any other name is a relation of the fluent API, as in `findUnique(…).posts()`.
  const operation: object = new Proxy(promise, {
    get: (_, name) =>
      typeof name === 'symbol' || name in promise
        ? memberOf(promise, name)
        : (...args: unknown[]) => lazyOperation(scope, client, thenCall(replay, name, args)),
  })
  unstarted.set(operation, { scope, start })
  return operation
}

async function runTransaction(scope: Scope, client: PrismaClient, work: unknown, options: object | undefined): Promise<unknown> {
  refuseTransactionSettings({ ...options, timeout: undefined, maxWait: undefined })
  if (typeof work === 'function') return scope.transaction(async (inner) => work(clientIn(inner, client)))
  const operations = (Array.isArray(work) ? work : [undefined]).map((each) => {
    const operation = unstarted.get(each)
    if (operation?.scope.root === scope.root) return operation
    throw new HeadraceError(
      'statement-refused',
      "Prisma's $transaction() takes a function, or an array of operations of the same client that have not been awaited.",
    )
  })
  return scope.transaction(async (inner) => {
    const results = []
    for (const { start } of operations) results.push(await start(inner))
    return results
  })
}
