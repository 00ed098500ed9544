/** The owner of this node, as other nodes reach it while it is one. */
import type { AppDescription, Link } from '../link/contract.ts'
import type { Owner } from '../owner/owner.ts'
import { HeadraceError } from '../std/errors.ts'

export function linkTo(description: AppDescription, owner: () => Owner | null): Link {
  const known = (): Owner => {
    const now = owner()
    if (now === null) throw new HeadraceError('owner-changed')
    return now
  }
  return {
    describe: async () => description,
    identity: null,
    identify: async (headers) => known().identify(headers),
    take: (message, caller) => {
      const now = owner()
      if (now !== null) return now.take(message, caller)
      caller.refused(new HeadraceError('owner-changed'))
      return { keep: () => {} }
    },
    outcome: async (address) => known().outcome(address),
    awaitOutcome: async (address, signal) => known().awaitOutcome(address, signal),
    ask: async (message, signal) => known().ask(message, signal),
    get operations() {
      return known().operations
    },
  }
}
