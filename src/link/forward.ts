/** Passes a link on, by the tables of `contract.ts`: whoever stands between an edge and the owner names only what it answers itself. */
import { HeadraceError } from '../std/errors/errors.ts'
import { type Link, type OperationName, type Operations, operationNames, type RequestName, requestNames } from './contract.ts'

type Call = (...given: readonly unknown[]) => Promise<unknown>

/** These operations, all answered by one function. */
export function operationsBy<Name extends OperationName>(
  names: readonly Name[],
  answer: (name: Name, given: readonly unknown[]) => Promise<unknown>,
): Pick<Required<Operations>, Name> {
  return Object.fromEntries(names.map((name) => [name, (...given: unknown[]) => answer(name, given)])) as never
}

export function operate(link: Link, name: OperationName, given: readonly unknown[]): Promise<unknown> {
  if (link.operations[name] === undefined)
    return Promise.reject(new HeadraceError('route-unknown', `The link of this app has no '${name}'.`))
  return (link.operations[name] as Call)(...given)
}

/** `second` is what follows the plain data: a signal, or the request of the user's own server. */
export function request(link: Link, name: RequestName, given: unknown, second: unknown): Promise<unknown> {
  return (link[name] as Call)(given, second)
}

/** The link that `next` gives at each call. What `next` throws refuses that call. */
export function passOn(next: () => Link): Omit<Link, 'identity'> & { readonly operations: Required<Operations> } {
  const passed = (name: RequestName): Call => {
    // Not `async`: that would cost each query a promise.
    return (given, second) => {
      try {
        return request(next(), name, given, second)
      } catch (error) {
        return Promise.reject(error)
      }
    }
  }
  return {
    ...(Object.fromEntries(requestNames.map((name) => [name, passed(name)])) as unknown as Pick<Link, RequestName>),
    describe: async () => next().describe(),
    take: (message, caller) => {
      let link: Link
      try {
        link = next()
      } catch (error) {
        caller.refused(error as HeadraceError)
        return { keep: () => {} }
      }
      return link.take(message, caller)
    },
    operations: operationsBy(operationNames, async (name, given) => operate(next(), name, given)),
  }
}
