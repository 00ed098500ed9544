/** Calls operations that an owner of an earlier release may lack. */
import type { Link, OperationName, Operations } from '../../link/contract.ts'
import { callOperation, createOperations } from '../../link/forward.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

/** If the owner lacks an operation, the call throws 'route-unknown'. `lack` ends the message, as in 'does not handle follow-ups'. */
export function laterOperations<Name extends OperationName>(
  link: Link,
  names: readonly Name[],
  lack: string,
): Pick<Required<Operations>, Name> {
  return createOperations(names, (name, args) =>
    callOperation(link, name, args).catch((error: unknown) => {
      // An owner of an earlier release treats the name of an unknown operation as a protocol error.
      if (!HeadraceError.is(error) || error.code !== 'link-broken' || !error.message.includes(name)) throw error
      throw new HeadraceError('route-unknown', `The owner runs an earlier release, which ${lack}.`)
    }),
  )
}
