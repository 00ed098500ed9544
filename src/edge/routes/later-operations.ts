/** Calls operations that an owner of an earlier release may lack. */
import type { Link, OperationName, Operations } from '../../link/contract.ts'
import { callOperation, createOperations, rethrowExplainingRelease } from '../../link/forward.ts'

/** If the owner lacks an operation, the call throws 'route-unknown'. `lack` ends the message, as in 'does not handle follow-ups'. */
export function laterOperations<Name extends OperationName>(
  link: Link,
  names: readonly Name[],
  lack: string,
): Pick<Required<Operations>, Name> {
  return createOperations(names, (name, args) =>
    callOperation(link, name, args).catch((error: unknown) => rethrowExplainingRelease(error, name, lack)),
  )
}
