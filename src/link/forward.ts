/**
 * Forwards calls to another link, using the routing tables in `contract.ts`. A layer between an edge and the owner then
 * needs to implement only the calls that it handles itself.
 */
import { HeadraceError } from '../std/errors/errors.ts'
import { type Link, type OperationName, type Operations, operationNames, type RequestName, requestNames } from './contract.ts'

type Call = (...args: readonly unknown[]) => Promise<unknown>

export function createOperations<Name extends OperationName>(
  names: readonly Name[],
  handle: (name: Name, args: readonly unknown[]) => Promise<unknown>,
): Pick<Required<Operations>, Name> {
  return Object.fromEntries(names.map((name) => [name, (...args: unknown[]) => handle(name, args)])) as never
}

const rejectMissing = (name: string): Promise<never> =>
  Promise.reject(new HeadraceError('route-unknown', `The link of this app has no '${name}'.`))

export function callOperation(link: Link, name: OperationName, args: readonly unknown[]): Promise<unknown> {
  if (link.operations[name] === undefined) return rejectMissing(name)
  return (link.operations[name] as Call)(...args)
}

/**
 * Rethrows the error of an operation. An owner of an earlier release treats an unknown operation as a protocol error,
 * which becomes 'route-unknown' here. `lack` ends that error's message, as in 'does not handle follow-ups'.
 */
export function rethrowExplainingRelease(error: unknown, name: OperationName, lack: string): never {
  if (!HeadraceError.is(error) || error.code !== 'link-broken' || !error.message.includes(name)) throw error
  throw new HeadraceError('route-unknown', `The owner runs an earlier release, which ${lack}.`)
}

/** `context` is the request's second argument: an `AbortSignal`, or the request object of the user's own server. */
export function callRequest(link: Link, name: RequestName, argument: unknown, context: unknown): Promise<unknown> {
  if (link[name] === undefined) return rejectMissing(name)
  return (link[name] as Call)(argument, context)
}

/** Forwards each call to the link that `getLink` returns at that time. If `getLink` throws, the call fails with that error. */
export function forward(getLink: () => Link): Omit<Required<Link>, 'identity'> & { readonly operations: Required<Operations> } {
  const forwardRequest = (name: RequestName): Call => {
    // This function is not `async`, because that would allocate an extra promise for every query.
    return (argument, context) => {
      try {
        return callRequest(getLink(), name, argument, context)
      } catch (error) {
        return Promise.reject(error)
      }
    }
  }
  return {
    ...(Object.fromEntries(requestNames.map((name) => [name, forwardRequest(name)])) as unknown as Pick<Required<Link>, RequestName>),
    describe: async () => getLink().describe(),
    take: (message, caller) => {
      let link: Link
      try {
        link = getLink()
      } catch (error) {
        caller.refused(error as HeadraceError)
        return { keep: () => {} }
      }
      return link.take(message, caller)
    },
    operations: createOperations(operationNames, async (name, args) => callOperation(getLink(), name, args)),
  }
}
