/** What the owner tells of its health (`link/health-contract.ts`). */
import { isCrowded, isOfTemporaryFile } from '../../databases/failure-contract.ts'
import type { OwnerVitals, StorageTrouble } from '../../link/health-contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Stalls } from './stalls.ts'
import type { TenantCounts } from '../admission/tenant-counts.ts'
import type { Waiting } from '../backlog/backlog.ts'

/** Tables, and tenants, that are named. */
const namesMax = 5

/** What only home has came after what is in memory. `inQueueSince` is of the oldest command in a queue in front. */
export function oldestUnparkedMs(waiting: Waiting, inQueueSince: number | null, now: number): number {
  let since = inQueueSince ?? now
  for (const commands of waiting.everywhere)
    for (const { entry, stage } of commands)
      if (entry.acceptedAt < since && stage !== 'over' && !waiting.isBlocked(entry.key)) since = entry.acceptedAt
  return Math.max(0, now - since)
}

export function ownerVitals(stalls: Stalls, tenants: TenantCounts, unparkedMs: number): OwnerVitals {
  const { work, held } = stalls.read()
  const { overMs, refused, limited, greediest } = tenants.read(namesMax)
  const seconds = Math.max(1, overMs / 1_000)
  const tables = new Map<string, OwnerVitals['held'][number]>()
  for (const { database, table, ms } of held) {
    const name = `${database} ${table}`
    if (tables.size < namesMax && !tables.has(name)) tables.set(name, { database, table, ms })
  }
  // After a failure the step stays while the next try is waited for.
  const commits = work !== null && work.failure === null && (work.step === 'commit' || work.step === 'keep')
  return {
    batchMs: work?.ms ?? 0,
    commitMs: commits ? work.stepMs : 0,
    held: [...tables.values()],
    unparkedMs,
    refusedPerSecond: (refused - limited) / seconds,
    limitedPerSecond: limited / seconds,
    greediest: greediest.map((each) => ({
      tenant: each.tenant,
      takenPerSecond: each.taken / seconds,
      refusedPerSecond: each.refused / seconds,
    })),
  }
}

/** The trouble that a failure of the storage shows, by itself or by its cause; null for one that a command or a transaction has alone. */
export function troubleIn(error: unknown): StorageTrouble | null {
  if (!HeadraceError.is(error)) return null
  if (isCrowded(error)) return 'crowded'
  if (error.code === 'disk-full') return isOfTemporaryFile(error) ? null : 'full'
  if (error.code === 'sql-busy') return 'locked'
  return troubleIn(error.cause) ?? (error.code === 'engine-unavailable' ? 'away' : null)
}
