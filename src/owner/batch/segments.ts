/**
 * Cuts a batch into segments of one kind each, so that reads and writes work on sets, while commands of
 * one key keep their order. All batched table commands are of one kind. Any other command's kind is its name.
 *
 * A command joins the first segment of its kind that does not stand before the
 * last segment of its key. One transaction holds all segments.
 */
import type { Command } from '../command.ts'

export function isBatchedWithTables({ definition }: Command): boolean {
  if (definition?.options.tables === undefined) return false
  const { databases } = definition.options
  return databases === undefined || Object.keys(databases).length === 0
}

/** No command has an empty name. */
const kindOf = (command: Command): string => (isBatchedWithTables(command) ? '' : command.entry.command)

export function segmentsOf(commands: readonly Command[]): Command[][] {
  const segments: Command[][] = []
  /** Per kind, its segments by index. */
  const indexesByKind = new Map<string, number[]>()
  const lastOfKey = new Map<string, number>()
  for (const item of commands) {
    const { key } = item.entry
    const kind = kindOf(item)
    const earliest = lastOfKey.get(key) ?? 0
    let indexes = indexesByKind.get(kind)
    if (indexes === undefined) {
      indexes = []
      indexesByKind.set(kind, indexes)
    }
    let index = indexes.find((each) => each >= earliest)
    if (index === undefined) {
      index = segments.push([]) - 1
      indexes.push(index)
    }
    segments[index]?.push(item)
    lastOfKey.set(key, index)
  }
  return segments
}

/** Segments in which no command passes any other, whatever their keys. */
export function segmentsInOrder(commands: readonly Command[]): Command[][] {
  return segmentsBy(
    commands.toSorted((a, b) => a.entry.position - b.entry.position),
    kindOf,
  )
}

/** Starts a new segment wherever the kind changes. */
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
