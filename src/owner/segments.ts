/**
 * Cuts a batch into segments of one command each, so that load and save work on
 * sets, while commands of one key keep their order.
 *
 * A command joins the first segment of its kind that does not stand before the
 * last segment of its key. One transaction holds all segments.
 */
import type { Command } from './command.ts'

export function segmentsOf(commands: readonly Command[]): Command[][] {
  const segments: Command[][] = []
  /** Per command, its segments by index. */
  const places = new Map<string, number[]>()
  const lastOfKey = new Map<string, number>()
  for (const item of commands) {
    const { command, key } = item.entry
    const earliest = lastOfKey.get(key) ?? 0
    let own = places.get(command)
    if (own === undefined) {
      own = []
      places.set(command, own)
    }
    let index = own.find((place) => place >= earliest)
    if (index === undefined) {
      index = segments.push([]) - 1
      own.push(index)
    }
    segments[index]?.push(item)
    lastOfKey.set(key, index)
  }
  return segments
}

/** Segments in which no command passes any other, whatever their keys. */
export function segmentsInOrder(commands: readonly Command[]): Command[][] {
  const segments: Command[][] = []
  for (const command of commands.toSorted((a, b) => a.entry.position - b.entry.position)) {
    const last = segments.at(-1)
    if (last?.[0]?.entry.command === command.entry.command) last.push(command)
    else segments.push([command])
  }
  return segments
}
