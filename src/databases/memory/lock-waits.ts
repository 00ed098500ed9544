/** The wait of a client for a lock that another session holds. */
import { HeadraceError } from '../../std/errors/errors.ts'
import { detach } from '../../std/async/detach.ts'
import { aborted, unless } from '../../std/async/timeout.ts'
import type { BranchStart } from '../participant-contract.ts'
import type { MemoryStore } from './store.ts'

export function ended(what: string): HeadraceError {
  return new HeadraceError('wait-aborted', `The wait for ${what} was aborted by its signal.`)
}

export interface LockWait extends Partial<BranchStart> {
  readonly lockWaitMs: number
  readonly pause: (ms: number, signal?: AbortSignal) => Promise<void>
}

/** Asks `done` again whenever a lock is given back, within the bounds. */
export async function untilFree(store: MemoryStore, done: () => boolean, what: string, bounds: LockWait): Promise<void> {
  const { statementTimeoutMs = Infinity, lockTimeoutMs = Infinity, signal, pause } = bounds
  const lockWaitMs = Math.min(bounds.lockWaitMs, lockTimeoutMs)
  const over = new AbortController()
  const end = (): void => over.abort(null)
  if (signal?.aborted === true) end()
  signal?.addEventListener('abort', end)
  detach(pause(Math.min(lockWaitMs, statementTimeoutMs), over.signal).then(end))
  try {
    while (!done()) {
      if ((await unless(store.freed, over.signal)) !== aborted) continue
      if (signal?.aborted === true) throw ended(what)
      if (statementTimeoutMs < lockWaitMs)
        throw new HeadraceError('engine-timeout', `The statement took longer than ${statementTimeoutMs} ms.`)
      throw new HeadraceError('row-locked', `The wait for ${what} took longer than lockWaitMs.`)
    }
  } finally {
    signal?.removeEventListener('abort', end)
    end()
  }
}
