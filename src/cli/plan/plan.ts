/**
 * How many nodes, how much waiting, and what databases cost: the models, fed with
 * measured rates.
 *
 * Every node takes HTTP, so HTTP grows with the nodes. Commands do not: the owner,
 * a process of one of them, applies them all.
 */
import { type BatchTime, kneeRatePerSecond, predictLanes } from '../../models/batches.ts'
import { successOfTry } from '../../models/transaction-success.ts'

export interface Rates {
  /** Commands a second that the HTTP of one node takes when it is busy all the time, with the queries that go with them; or queries, where there are no commands. */
  readonly nodePerSecond: number
  /** Commands a second that the owner applies when it is busy all the time; null where there are none. */
  readonly ownerPerSecond: number | null
  /** The time of its batches; null when it is not known. */
  readonly batches: { readonly time: BatchTime; readonly commandsMax: number } | null
}

export interface Plan {
  /** False when no number of nodes is enough. */
  readonly ok: boolean
  /** What is planned for, a second. */
  readonly rate: number
  readonly nodes: { readonly needed: number; readonly eachPerSecond: number }
  readonly owner: { readonly mostPerSecond: number; readonly waitsClimbFrom: number } | null
  /** Mean time from acceptance to the outcome; empty when the time of batches is not known. */
  readonly waits: readonly { readonly perSecond: number; readonly ms: number }[]
  /** What is left of the time in which a command can be applied, by the databases that it needs. */
  readonly databases: readonly { readonly databases: number; readonly available: number }[]
}

/** Share of its time that a node is planned for. The rest is for peaks. */
export const nodeUtilization = 0.7
/** Where the time of batches is not known: the model comes to half of what is possible when batches may grow. */
const defaultKneeFraction = 0.5
const reportedLoadFractions = [0.1, 0.25, 0.5, 0.75, 0.9]
const reportedDatabases = 4

/** `rate` is null to plan for as much as can be done before waiting times climb. */
export function computePlan({ nodePerSecond, ownerPerSecond, batches }: Rates, targetRate: number | null, available: number): Plan {
  const lane = batches === null ? null : { lanes: 1, batchCommandsMax: batches.commandsMax, time: batches.time, variation: 0 }
  const owner =
    ownerPerSecond === null
      ? null
      : { mostPerSecond: ownerPerSecond, waitsClimbFrom: lane === null ? ownerPerSecond * defaultKneeFraction : kneeRatePerSecond(lane) }
  const eachPerSecond = nodePerSecond * nodeUtilization
  const rate = targetRate ?? owner?.waitsClimbFrom ?? eachPerSecond
  const rates = ownerPerSecond === null ? [] : [...reportedLoadFractions.map((fraction) => fraction * ownerPerSecond), rate]
  return {
    ok: owner === null || rate < owner.mostPerSecond,
    rate,
    nodes: { needed: Math.max(1, Math.ceil(rate / eachPerSecond)), eachPerSecond },
    owner,
    waits:
      lane === null
        ? []
        : rates
            .toSorted((a, b) => a - b)
            .map((perSecond) => ({ perSecond, ms: predictLanes({ ...lane, arrivalPerSecond: perSecond }).totalMs }))
            .filter(({ ms }) => ms !== Infinity),
    databases: Array.from({ length: reportedDatabases }, (_, index) => ({
      databases: index + 1,
      available: successOfTry(new Array<number>(index + 1).fill(available)),
    })),
  }
}
