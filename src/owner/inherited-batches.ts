/**
 * Treats the batches that an earlier owner has decided like this owner's own batches, if one of their databases could
 * not be taken over yet. Until a batch is visible in every database, its outcomes are hidden, its follow-ups call no
 * service, and the query results that it invalidates are not cached.
 */
import type { Home, InheritedBatch } from '../home/contract.ts'
import type { WaitingCallers } from './backlog/waiting-callers.ts'
import type { Performs } from './follow-ups/performs.ts'
import type { QueryService } from './queries/query-service.ts'

interface Dependencies {
  readonly home: Pick<Home, 'outcomes'>
  readonly queries: Pick<QueryService, 'bypassCacheDuring'>
  readonly callers: Pick<WaitingCallers, 'hide' | 'reveal'>
  readonly performs: Pick<Performs, 'holdUntilVisible'>
}

export async function withholdInherited(batch: InheritedBatch, { home, queries, callers, performs }: Dependencies): Promise<void> {
  const outcomes = [...(await home.outcomes(batch.ids)).values()]
  for (const outcome of outcomes) callers.hide(outcome)
  // The earlier owner may still finish the batch and acknowledge it, before this owner learns that the batch is visible.
  const visible = queries.bypassCacheDuring(batch.stale, batch.ended).then(async (isVisible) => {
    if (!isVisible) await new Promise(() => {})
    for (const outcome of outcomes) callers.reveal(outcome)
  })
  performs.holdUntilVisible(outcomes, visible)
}
