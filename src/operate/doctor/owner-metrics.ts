/** Computes the health metrics that the owner reports (`link/health-contract.ts`). */
import type { OwnerHealthMetrics } from '../../link/health-contract.ts'
import type { StallTracker } from './stall-tracker.ts'
import type { TenantCounts } from './tenant-counts.ts'
import type { Backlog } from '../../owner/backlog/backlog.ts'

const namesMax = 5

/**
 * Commands that are only in home are ignored, because they are newer than the commands in memory. `inQueueSince` is the
 * time since which the oldest command in the command queue has been waiting.
 */
export function oldestUnparkedMs(backlog: Backlog, inQueueSince: number | null, now: number): number {
  let since = inQueueSince ?? now
  for (const commands of backlog.commandLists)
    for (const { entry, stage } of commands)
      if (entry.acceptedAt < since && stage !== 'over' && !backlog.isBlocked(entry.key)) since = entry.acceptedAt
  return Math.max(0, now - since)
}

export function ownerHealthMetrics(
  stalls: StallTracker,
  tenants: TenantCounts,
  unparkedMs: number,
): Omit<OwnerHealthMetrics, 'room' | 'limits' | 'followUps'> {
  const { work, lockBlocked } = stalls.read()
  const { overMs, refused, limited, greediest: topTenants } = tenants.read(namesMax)
  const seconds = Math.max(1, overMs / 1_000)
  const tables = new Map<string, OwnerHealthMetrics['held'][number]>()
  for (const { database, table, ms } of lockBlocked) {
    const name = `${database} ${table}`
    if (tables.size < namesMax && !tables.has(name)) tables.set(name, { database, table, ms })
  }
  // During the backoff after a failure, `work.phase` still names the step that failed.
  const isCommitting = work !== null && work.failure === null && (work.phase === 'commit' || work.phase === 'keep')
  return {
    batchMs: work?.ms ?? 0,
    commitMs: isCommitting ? work.phaseMs : 0,
    held: [...tables.values()],
    unparkedMs,
    refusedPerSecond: (refused - limited) / seconds,
    limitedPerSecond: limited / seconds,
    greediest: topTenants.map((each) => ({
      tenant: each.tenant,
      takenPerSecond: each.taken / seconds,
      refusedPerSecond: each.refused / seconds,
    })),
  }
}
