/**
 * Forwards calls to another link, using the routing tables in `contract.ts`. A layer between an edge and the owner then
 * needs to implement only the calls that it handles itself.
 */
import type { HeadraceError } from '../std/errors/errors.ts'
import { type Link, type OperationName, type Operations, operationNames, type RequestName, requestNames } from './contract.ts'

type Call = (...args: readonly unknown[]) => Promise<unknown>

export function createOperations<Name extends OperationName>(
  names: readonly Name[],
  handle: (name: Name, args: readonly unknown[]) => Promise<unknown>,
): Pick<Operations, Name> {
  return Object.fromEntries(names.map((name) => [name, (...args: unknown[]) => handle(name, args)])) as never
}

export function callOperation(link: Link, name: OperationName, args: readonly unknown[]): Promise<unknown> {
  return (link.operations[name] as Call)(...args)
}

/** `context` is the request's second argument: an `AbortSignal`, or the request object of the user's own server. */
export function callRequest(link: Link, name: RequestName, argument: unknown, context: unknown): Promise<unknown> {
  return (link[name] as Call)(argument, context)
}

/** Forwards each call to the link that `getLink` returns at that time. If `getLink` throws, the call fails with that error. */
export function forward(getLink: () => Link): Omit<Link, 'identity'> {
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
    ...(Object.fromEntries(requestNames.map((name) => [name, forwardRequest(name)])) as unknown as Pick<Link, RequestName>),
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
