/**
 * Applies Headrace's mathematical models to measured rates. Estimates the number of nodes needed, the wait times, and
 * how much each additional database lowers the availability.
 *
 * Every node serves HTTP, so HTTP capacity grows with the number of nodes. Command capacity does not grow, because a
 * single owner process on one node applies all commands. `partition-estimate.ts` plans for several owners.
 */
import { type BatchTime, kneeRatePerSecond, predictQueue } from '../../../operate/models/batch-queueing-model.ts'
import { successOfTry } from '../../../components/transaction/success-rate-model.ts'

export interface Rates {
  /**
   * The commands that one node can receive at full utilization, along with their queries. Without commands, this counts
   * queries.
   */
  readonly nodePerSecond: number
  /** The number of commands per second that the owner applies at full utilization. Null if the workload has no commands. */
  readonly ownerPerSecond: number | null
  /** The duration and the maximum size of the owner's batches. Null if the duration is unknown. */
  readonly batches: { readonly time: BatchTime; readonly commandsMax: number } | null
}

export interface Plan {
  /** False if no number of nodes can handle the planned rate without partitions. */
  readonly ok: boolean
  /** The planned rate, in commands or queries per second. */
  readonly rate: number
  readonly nodes: { readonly needed: number; readonly eachPerSecond: number }
  readonly owner: { readonly mostPerSecond: number; readonly waitsClimbFrom: number } | null
  /** The mean time from the acceptance of a command to its outcome, at several rates. Empty if the duration of batches is unknown. */
  readonly waits: readonly { readonly perSecond: number; readonly ms: number }[]
  /** The fraction of the time in which a command can be applied, for each number of databases that it needs. */
  readonly databases: readonly { readonly databases: number; readonly available: number }[]
}

/** The fraction of the time for which a node is planned to be busy. The rest is headroom for load peaks. */
export const nodeUtilization = 0.7
/** Used if the duration of batches is unknown. The queueing model predicts this fraction for batches of unlimited size. */
const defaultKneeFraction = 0.5
const reportedLoadFractions = [0.1, 0.25, 0.5, 0.75, 0.9]
const reportedDatabases = 4

/** If `targetRate` is null, plans for the highest rate before wait times start to climb. */
export function computePlan({ nodePerSecond, ownerPerSecond, batches }: Rates, targetRate: number | null, available: number): Plan {
  const model = batches === null ? null : { owners: 1, batchCommandsMax: batches.commandsMax, time: batches.time, variation: 0 }
  const owner =
    ownerPerSecond === null
      ? null
      : { mostPerSecond: ownerPerSecond, waitsClimbFrom: model === null ? ownerPerSecond * defaultKneeFraction : kneeRatePerSecond(model) }
  const eachPerSecond = nodePerSecond * nodeUtilization
  const rate = targetRate ?? owner?.waitsClimbFrom ?? eachPerSecond
  const rates = ownerPerSecond === null ? [] : [...reportedLoadFractions.map((fraction) => fraction * ownerPerSecond), rate]
  return {
    ok: owner === null || rate < owner.mostPerSecond,
    rate,
    nodes: { needed: Math.max(1, Math.ceil(rate / eachPerSecond)), eachPerSecond },
    owner,
    waits:
      model === null
        ? []
        : rates
            .toSorted((a, b) => a - b)
            .map((perSecond) => ({ perSecond, ms: predictQueue({ ...model, arrivalPerSecond: perSecond }).totalMs }))
            .filter(({ ms }) => ms !== Infinity),
    databases: Array.from({ length: reportedDatabases }, (_, index) => ({
      databases: index + 1,
      available: successOfTry(new Array<number>(index + 1).fill(available)),
    })),
  }
}
