/** Groups dead letters by their error, with the most frequent error first. */
import type { DeadLetterDocument } from '../../edge/routes/admin.ts'
import { formatCount, formatDuration, pluralize } from '../../std/text/format.ts'
import { truncateText, type Terminal } from '../shell/terminal.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'
import { type DeadLetterFilter, formatFilter, matchesFilter } from './dead-letter-source.ts'

export interface ErrorGroup {
  readonly code: string
  /** The pattern that the error messages of these dead letters share, with # in place of ids and numbers. */
  readonly error: string
  count: number
  /** The number of dead letters in the group that block their keys. */
  blocking: number
  /** The number of dead letters in the group, by command name. */
  readonly commands: Map<string, number>
  /** The position of the first dead letter in this group of dead letters with the same error. */
  readonly first: number
  firstDiedAt: number
  lastDiedAt: number
}

export interface ErrorGroups {
  readonly groups: readonly ErrorGroup[]
  /**
   * The number of dead letters that match the filter. It includes dead letters that were not grouped by their error
   * because the limit on such groups (`groupsMax`) was reached.
   */
  readonly matching: number
}

/**
 * Limits for grouping dead letters by their error: the number of groups that are counted, the number of groups that are
 * printed, the command names printed per group, and the characters printed per error message.
 */
const groupsMax = 10_000
const printedGroupsMax = 20
const printedCommandsMax = 3
const errorCharactersMax = 300

export async function groupByError(
  deadLetters: AsyncIterable<DeadLetterDocument> | Iterable<DeadLetterDocument>,
  filter: DeadLetterFilter,
): Promise<ErrorGroups> {
  const groups = new Map<string, ErrorGroup>()
  let matching = 0
  for await (const deadLetter of deadLetters) {
    if (!matchesFilter(deadLetter, filter)) continue
    matching += 1
    const { code, command, position, diedAt, blocks } = deadLetter
    const pattern = errorPattern(deadLetter)
    const name = `${code} ${pattern}`
    if (!groups.has(name) && groups.size < groupsMax)
      groups.set(name, {
        code,
        error: pattern,
        count: 0,
        blocking: 0,
        commands: new Map(),
        first: position,
        firstDiedAt: diedAt,
        lastDiedAt: diedAt,
      })
    const group = groups.get(name)
    if (group === undefined) continue
    group.count += 1
    if (blocks) group.blocking += 1
    group.commands.set(command, (group.commands.get(command) ?? 0) + 1)
    group.firstDiedAt = Math.min(group.firstDiedAt, diedAt)
    group.lastDiedAt = Math.max(group.lastDiedAt, diedAt)
  }
  return { groups: [...groups.values()].sort((a, b) => b.count - a.count), matching }
}

export const groupToJson = (group: ErrorGroup): unknown => ({ ...group, commands: Object.fromEntries(group.commands) })

/**
 * Formats the groups of dead letters for printing. No line begins with a bare number, so a script that reads dead
 * letter positions from the first column cannot mistake a count for a position. `isPartial` is true if more dead
 * letters may match the filter than were grouped.
 */
export function formatGroups(
  { style }: Terminal,
  { groups, matching }: ErrorGroups,
  filter: DeadLetterFilter,
  isPartial = false,
): string[] {
  const filterFlags = formatFilter(filter)
  const suggestedFlags = filterFlags || '[--error <text>] [--command <name>]'
  const printed = groups.slice(0, printedGroupsMax)
  const others = matching - printed.reduce((sum, group) => sum + group.count, 0)
  const ago = (at: number): string => `${formatDuration(Math.max(0, Date.now() - at))} ago`
  const lines = printed.flatMap(({ code, error, count, blocking, commands, first, lastDiedAt }) => {
    const names = [...commands].sort((a, b) => b[1] - a[1]).map(([name]) => name)
    const more = names.length > printedCommandsMax ? ` and ${formatCount(names.length - printedCommandsMax)} more` : ''
    const blocks = blocking === 0 ? '' : `; ${style('yellow', `${pluralize(blocking, 'blocks its key', 'block their keys')}`)}`
    return [
      `${style('bold', `${formatCount(count)}×`)} ${style('red', code)} in ${names.slice(0, printedCommandsMax).join(', ')}${more}`,
      `  > ${truncateText(error, errorCharactersMax)}`,
      `  ${style('dim', `the first at position ${first}, the last ${ago(lastDiedAt)}`)}${blocks}`,
      '',
    ]
  })
  return [
    ...lines,
    ...(others === 0 ? [] : [`${formatCount(others)}× other errors`, '']),
    `${isPartial ? 'These are the first' : 'Total:'} ${pluralize(matching, 'dead letter')}. # stands for an id or a number.`,
    ...(isPartial ? [style('dim', `Group all of them: headrace dlq ls --by-error ${filterFlags}`.trimEnd())] : []),
    style('dim', `List them: headrace dlq ls --each ${suggestedFlags}`),
    style('dim', `Redrive them: headrace dlq redrive --all ${suggestedFlags}`),
  ]
}
