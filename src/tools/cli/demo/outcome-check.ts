/** Queries /outcomes to verify the outcomes that the client received, and to fetch the outcomes of orders that were still pending. */
import { hash53 } from '../../../std/hash.ts'
import { pause } from '../../../std/async/backoff.ts'
import type { Random } from '../../../std/random.ts'
import { parseReply, type JobResponse } from '../load/response.ts'
import type { Transport } from '../load/transport.ts'
import { orderId, type SalePlan } from './sale-data-generator.ts'
import type { OrderRecords } from './order-records.ts'
import type { OutcomeCheck } from './result-checks.ts'

/** If there are more orders, a random sample of this size is checked. */
const outcomesCheckedMax = 20_000
const outcomeWaitMs = 30_000
const pollMs = 50

export interface OutcomeTarget {
  readonly transport: Transport
  readonly command: string
  readonly connections: number
}

/** Waits for the outcomes of the orders that received a 202 response, and stores the outcomes in `record`. */
export async function resolvePending(target: OutcomeTarget, record: OrderRecords): Promise<void> {
  const pending = indexesOf(record, (kind) => kind === 'pending')
  const deadline = performance.now() + outcomeWaitMs
  await forEachConcurrently(target, pending, async (index) => {
    let response = await fetchOutcome(target, index)
    while (response.kind === 'pending' && performance.now() < deadline) {
      await pause(pollMs)
      response = await fetchOutcome(target, index)
    }
    record.set(index, response.kind, response.code, response.position)
    record.bodyHashOf[index] = hash53(response.body)
  })
}

/** Fetches the stored outcomes, and checks that they are byte for byte the same as the responses that the client received. */
export async function checkOutcomes(target: OutcomeTarget, plan: SalePlan, record: OrderRecords, random: Random): Promise<OutcomeCheck> {
  const decided = indexesOf(record, (kind) => kind === 'committed' || kind === 'rejected' || kind === 'failed')
  const chosen = plan.orders <= outcomesCheckedMax ? decided : random.shuffle(decided).slice(0, outcomesCheckedMax)
  const missing: string[] = []
  const different: string[] = []
  await forEachConcurrently(target, chosen, async (index) => {
    const response = await fetchOutcome(target, index)
    const hasOutcome = response.kind === 'committed' || response.kind === 'rejected' || response.kind === 'failed'
    if (!hasOutcome) missing.push(orderId(index))
    else if (hash53(response.body) !== record.bodyHashOf[index]) different.push(orderId(index))
  })
  return { checked: chosen.length, missing, different }
}

/** Repeats the request after a 503, which says nothing about the outcome. A node responds so while a partition has no owner. */
async function fetchOutcome({ transport, command }: OutcomeTarget, index: number): Promise<JobResponse> {
  for (const deadline = performance.now() + outcomeWaitMs; ; await pause(pollMs)) {
    const response = parseReply(await transport.get(`/outcomes/${command}/${orderId(index)}`))
    if (response.status !== 503 || performance.now() >= deadline) return response
  }
}

function indexesOf(record: OrderRecords, predicate: (kind: ReturnType<OrderRecords['kindOf']>) => boolean): number[] {
  const indexes: number[] = []
  for (let index = 0; index < record.orders; index++) if (predicate(record.kindOf(index))) indexes.push(index)
  return indexes
}

/** Calls `work` for each index, with at most one concurrent call per connection. */
async function forEachConcurrently(
  { connections }: OutcomeTarget,
  indexes: readonly number[],
  work: (index: number) => Promise<void>,
): Promise<void> {
  let next = 0
  const worker = async (): Promise<void> => {
    while (next < indexes.length) await work(indexes[next++] as number)
  }
  await Promise.all(Array.from({ length: Math.min(connections, indexes.length) }, worker))
}
