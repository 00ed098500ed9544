/** Gives a change of the number of partitions the app's routing, which `src/home` cannot import. */
import { cancelCommand } from '../../../app/cancel-command.ts'
import type { Definition } from '../../../app/definition.ts'
import { routingRulesOf } from '../../../app/partitioning.ts'
import { checkRouting, partitionOfValue, routingValueIn } from '../../../app/routing.ts'
import type { ResizeTarget } from '../../../home/resize/contract.ts'
import { inheritLogState } from '../../../owner/command-log/partition-share.ts'
import { asReceived, type ExchangeState, initialState, isAfterMark } from '../../../owner/follow-ups/cross-partition.ts'

/** The app must have passed `checkPartitionable`. */
export function resizeTargetOf(definition: Definition, count: number): ResizeTarget {
  return {
    count,
    rules: routingRulesOf(definition),
    partitionOf(row, rule) {
      // The layout stores only the rules of the app's own commands.
      const partitionBy = row.command === cancelCommand.name ? cancelCommand.options.partitionBy : rule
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
    inheritPositions(old) {
      const log = inheritLogState(old.map(logStateIn))
      return Array.from({ length: count }, (_, index) => JSON.stringify({ ...initialState({ index, count }), log }))
    },
  }
}

/** The home of an app without partitions stores only the position of each lane. */
function logStateIn(text: string | null): ExchangeState['log'] {
  if (text === null) return undefined
  const stored = JSON.parse(text)
  return 'received' in stored ? stored.log : { positions: stored }
}
