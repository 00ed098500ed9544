/** Formats groups of dead letters, and the filter that selected them. */
import type { DeadLetterFilter, ErrorGroups } from '../../../operate/dead-letters/inspect.ts'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { shellWord } from '../../../std/text/shell-quoting.ts'
import { truncateText, type Terminal } from '../shell/terminal.ts'

const printedGroupsMax = 20
/** The number of command names, and of characters of the error, that are printed for one group. */
const printedCommandsMax = 3
const errorCharactersMax = 300

export const formatAge = (at: number): string => formatDuration(Math.max(0, Date.now() - at))

/** Formats a filter as command-line flags. Returns an empty string if no filter is set. */
export function formatFilter({ command, error }: DeadLetterFilter): string {
  return Object.entries({ command, error })
    .flatMap(([name, value]) => (value === undefined ? [] : [`--${name} ${shellWord(value)}`]))
    .join(' ')
}

/**
 * No line begins with a bare number, so a script that reads dead letter positions from the first column cannot mistake
 * a count for a position. `isPartial` is true if more dead letters may match the filter than were grouped.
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
  const lines = printed.flatMap(({ code, error, count, blocking, commands, first, lastDiedAt }) => {
    const names = [...commands].sort((a, b) => b[1] - a[1]).map(([name]) => name)
    const more = names.length > printedCommandsMax ? ` and ${formatCount(names.length - printedCommandsMax)} more` : ''
    const blocks = blocking === 0 ? '' : `; ${style('yellow', `${pluralize(blocking, 'blocks its key', 'block their keys')}`)}`
    return [
      `${style('bold', `${formatCount(count)}×`)} ${style('red', code)} in ${names.slice(0, printedCommandsMax).join(', ')}${more}`,
      `  > ${truncateText(error, errorCharactersMax)}`,
      `  ${style('dim', `the first at position ${first}, the last ${formatAge(lastDiedAt)} ago`)}${blocks}`,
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
