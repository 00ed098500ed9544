/**
 * Takes over one of the app's database servers from all earlier owners:
 *
 *   claim      The database must belong to this home, and pass its checks.
 *   terminate  The sessions of earlier owners are ended, because they may hold locks and prepared branches.
 *   resolve    The branches that earlier owners have prepared are ended according to home's decisions.
 *   fence      The epoch is raised. This waits for every open branch of an earlier owner, and refuses every later one.
 *   resolve    Again, because only now is the list of prepared branches final.
 *
 * No step assumes that an earlier owner is dead. Home refuses that owner's commits since the takeover of home, so a
 * branch without a decision can never commit. If the owner wakes up and prepares another branch before the fence, the
 * fence waits for that branch, and the steps are repeated.
 */
import type { PartitionEpoch, Participant } from '../../databases/participant-contract.ts'
import { epochOutdatedError } from '../../databases/sql/system-tables.ts'
import { detach } from '../../std/async/detach.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { isRetryable, retry } from '../../std/async/retry.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { AppCoordinator } from '../../components/transaction/coordinator/coordinator.ts'
import { parseGid } from '../../components/transaction/coordinator/global-transaction-id.ts'
import { tagUnavailable } from '../batch-failures.ts'
import type { HomeOptions } from '../contract.ts'
import { claim, retryWhileUnavailable } from './recovery.ts'

/** How long the new owner of a shared home waits for a server before it goes on without that server. */
const waitMsMax = 2_000
const retryBaseMs = 20
const retryMsMax = 500

/** The steps for one server. Each step may be called again after it has thrown. */
export interface ServerTakeover {
  readonly name: string
  readonly claim: () => Promise<void>
  /** Runs all steps after the claim. */
  readonly recover: () => Promise<void>
}

export function takeoverOf(
  coordinator: AppCoordinator,
  participant: Participant,
  epoch: PartitionEpoch,
  options: HomeOptions,
): ServerTakeover {
  const inDoubt = async (): Promise<string[]> =>
    (await participant.prepared(coordinator.deployment.prefix)).map(({ gid }) => gid).filter((gid) => parseGid(gid) !== null)
  const resolve = async (): Promise<void> => {
    const found = await inDoubt()
    if (found.length === 0) return
    // This home may lack the decision for a newer owner's branch, for example because it is a copy. Recovery would roll that branch back.
    const newest = Math.max(...found.map((gid) => parseGid(gid)?.epoch ?? 0))
    if (newest > epoch.epoch) throw epochOutdatedError(`Database '${participant.name}'`, epoch, newest)
    const { away } = await coordinator.recoverDatabase(participant.name)
    const gids = await inDoubt()
    if (gids.length === 0) return
    const message = `${gids.length} transactions from an earlier start are still in doubt: ${gids[0]}.`
    throw away[participant.name] ?? new HeadraceError('engine-unavailable', message)
  }
  return {
    name: participant.name,
    claim: () => claim(participant, options, epoch.deployment),
    async recover() {
      await participant.terminateOlderOwners?.(epoch)
      await resolve()
      await participant.raiseEpochs([epoch], true)
      await resolve()
    },
  }
}

/** Takes over all servers, or throws after `databaseWaitMs`. No server is fenced unless all of them belong to this home. */
export async function takeOverAll(takeovers: readonly ServerTakeover[], options: HomeOptions): Promise<void> {
  const deadline = performance.now() + options.databaseWaitMs
  const refused = new AbortController()
  const stopping = AbortSignal.any([refused.signal, ...(options.stopping === undefined ? [] : [options.stopping])])
  try {
    for (const step of ['claim', 'recover'] as const)
      await Promise.all(takeovers.map((each) => retryWhileUnavailable(() => each[step](), deadline, { ...options, stopping })))
  } finally {
    refused.abort()
  }
}

export interface PendingTakeovers {
  /** Throws 'engine-unavailable', with the reason, until the server has been taken over. */
  throwIfPending(name: string): void
}

/**
 * Takes over each server by itself, and retries after any error until `lifetime` ends. Resolves when each server has
 * been taken over or has refused a connection, but at the latest after `waitMsMax`.
 * Throws 'epoch-outdated' if a server has refused this owner's epoch by then. That error is never retried.
 */
export async function takeOverInBackground(takeovers: readonly ServerTakeover[], lifetime: Lifetime): Promise<PendingTakeovers> {
  const reasons = new Map<string, unknown>(takeovers.map(({ name }) => [name, `Database '${name}' does not respond. Try again later.`]))
  const start = ({ name, claim, recover }: ServerTakeover): Promise<void> => {
    const waitEnded = Promise.withResolvers<void>()
    const shouldRetry = (error: unknown): boolean => {
      reasons.set(name, error)
      if (!isRetryable(error) || error.details?.['connecting'] === true) waitEnded.resolve()
      return !isOutdated(error)
    }
    const run = async (): Promise<void> => {
      try {
        for (const step of [claim, recover])
          await retry(step, { shouldRetry, signal: lifetime.signal, baseMs: retryBaseMs, maxMs: retryMsMax })
        reasons.delete(name)
      } catch {
        // `shouldRetry` has recorded the error.
      }
      waitEnded.resolve()
    }
    detach(run())
    return waitEnded.promise
  }
  if (takeovers.length > 0) await withTimeout(Promise.all(takeovers.map(start)), waitMsMax)
  for (const reason of reasons.values()) if (isOutdated(reason)) throw reason
  return {
    throwIfPending(name) {
      if (!reasons.has(name)) return
      const cause = reasons.get(name)
      throw tagUnavailable(name, new HeadraceError('engine-unavailable', errorMessage(cause), { cause }))
    },
  }
}

export const isOutdated = (error: unknown): error is HeadraceError => HeadraceError.is(error) && error.code === 'epoch-outdated'
