/** Implements how a client of the in-memory database waits for a lock that another session holds. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { detach } from '../../std/async/detach.ts'
import { aborted, withAbort } from '../../std/async/timeout.ts'
import type { BranchStart } from '../participant-contract.ts'
import type { MemoryStore } from './store.ts'

export function waitAbortedError(resource: string): HeadraceError {
  return new HeadraceError('wait-aborted', `The wait for ${resource} was aborted by its signal.`)
}

export interface LockWaitOptions extends Partial<BranchStart> {
  readonly lockWaitMs: number
  readonly pause: (ms: number, signal?: AbortSignal) => Promise<void>
}

/** Calls `tryAcquire` again whenever a lock is released, until it succeeds, a timeout expires or the signal is aborted. */
export async function waitForLock(
  store: MemoryStore,
  tryAcquire: () => boolean,
  resource: string,
  options: LockWaitOptions,
): Promise<void> {
  const { statementTimeoutMs = Infinity, lockTimeoutMs = Infinity, signal, pause } = options
  const lockWaitMs = Math.min(options.lockWaitMs, lockTimeoutMs)
  const controller = new AbortController()
  const end = (): void => controller.abort(null)
  if (signal?.aborted === true) end()
  signal?.addEventListener('abort', end)
  detach(pause(Math.min(lockWaitMs, statementTimeoutMs), controller.signal).then(end))
  try {
    while (!tryAcquire()) {
      if ((await withAbort(store.freed, controller.signal)) !== aborted) continue
      if (signal?.aborted === true) throw waitAbortedError(resource)
      if (statementTimeoutMs < lockWaitMs)
        throw new HeadraceError('engine-timeout', `The statement took longer than ${statementTimeoutMs} ms.`)
      throw new HeadraceError('row-locked', `The wait for ${resource} took longer than lockWaitMs.`)
    }
  } finally {
    signal?.removeEventListener('abort', end)
    end()
  }
}
