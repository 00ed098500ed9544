/** Gives a change of the number of partitions the app's routing, which `src/home` cannot import. */
import type { Definition } from '../../app/definition.ts'
import { routingRulesOf } from '../../app/partitioning.ts'
import { checkRouting, partitionOfValue, routingValueIn } from '../../app/routing.ts'
import type { ResizeTarget } from '../../home/resize/contract.ts'
import { asReceived, type ExchangeState, isAfterMark } from '../../owner/follow-ups/cross-partition.ts'

/** The app must have passed `checkPartitionable`. */
export function resizeTargetOf(definition: Definition, count: number): ResizeTarget {
  return {
    count,
    rules: routingRulesOf(definition),
    partitionOf(row, partitionBy) {
      if (partitionBy === undefined) return `The app does not define its command '${row.command}'.`
      const value = routingValueIn(partitionBy, row)
      if (value === null) return `Its input has no ${partitionBy}, by which '${row.command}' is partitioned.`
      try {
        checkRouting(row.command, partitionBy, value, row.key ?? value)
      } catch {
        return `Its key does not begin with its ${partitionBy}, by which '${row.command}' is partitioned.`
      }
      return partitionOfValue(value, count)
    },
    partitionOfSchedule: (name) => partitionOfValue(name, count),
    receive(row, from, targetState) {
      const mark = targetState === null ? undefined : (JSON.parse(targetState) as ExchangeState).received[from]
      return isAfterMark(row, mark) ? asReceived(row, definition.commands) : null
    },
  }
}
