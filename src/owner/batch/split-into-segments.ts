/**
 * Divides a batch into segments, each with commands of one kind. Reads and writes can then work on sets of commands,
 * while the commands of each key keep their order. All batched table commands are of the same kind. The kind of any
 * other command is its name.
 *
 * A command joins the first segment of its kind that is not earlier than the last segment that contains its key. All
 * segments run in one transaction.
 *
 * A cancel from another partition cannot know the key of the command that sends the follow-up. So the commands with
 * the routing value of such a cancel also keep their order among themselves.
 */
import { cancelCommand } from '../../app/cancel-command.ts'
import { byTenant, routingPrefixOf } from '../../app/routing.ts'
import type { Command } from '../command-state.ts'

export function isBatchedWithTables({ definition }: Command): boolean {
  if (definition?.options.tables === undefined) return false
  const { databases } = definition.options
  return databases === undefined || Object.keys(databases).length === 0
}

/** The empty string cannot collide with a command name, because names are never empty. */
const kindOf = (command: Command): string => (isBatchedWithTables(command) ? '' : command.entry.command)

const routingOf = ({ entry, definition }: Command): string =>
  routingPrefixOf(definition?.options.partitionBy === byTenant ? entry.tenant : entry.key)

export function segmentsOf(commands: readonly Command[]): Command[][] {
  const segments: Command[][] = []
  const indexesByKind = new Map<string, number[]>()
  const lastOfKey = new Map<string, number>()
  const lastOfRouting = new Map<string, number>()
  for (const item of commands) if (item.entry.command === cancelCommand.name) lastOfRouting.set(routingOf(item), 0)
  for (const item of commands) {
    const { key } = item.entry
    const kind = kindOf(item)
    const last = lastOfRouting.size === 0 ? undefined : lastOfRouting.get(routingOf(item))
    const earliest = Math.max(lastOfKey.get(key) ?? 0, last ?? 0)
    const indexes = indexesByKind.getOrInsertComputed(kind, () => [])
    let index = indexes.find((each) => each >= earliest)
    if (index === undefined) {
      index = segments.push([]) - 1
      indexes.push(index)
    }
    segments[index]?.push(item)
    lastOfKey.set(key, index)
    if (last !== undefined) lastOfRouting.set(routingOf(item), index)
  }
  return segments
}

/** No command overtakes another command here, even if their keys differ. */
export function segmentsInOrder(commands: readonly Command[]): Command[][] {
  return segmentsBy(
    commands.toSorted((a, b) => a.entry.position - b.entry.position),
    kindOf,
  )
}

export function segmentsBy(commands: readonly Command[], kind: (command: Command) => string): Command[][] {
  const segments: Command[][] = []
  let last: string | null = null
  for (const command of commands) {
    const currentKind = kind(command)
    if (currentKind !== last) segments.push([])
    segments.at(-1)?.push(command)
    last = currentKind
  }
  return segments
}
