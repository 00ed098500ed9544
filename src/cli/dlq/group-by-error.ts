/** Dead letters by their error, the most frequent first. */
import type { LetterDocument } from '../../edge/routes/admin.ts'
import { formatCount, formatDuration, pluralize } from '../../std/text/format.ts'
import { shortened, type Terminal } from '../shell/terminal.ts'
import { errorPattern } from '../../std/errors/error-pattern.ts'
import { type Filter, filterText, matches } from './dead-letter-source.ts'

export interface ErrorGroup {
  readonly code: string
  /** The pattern of the messages. */
  readonly error: string
  count: number
  /** How many of them block their keys. */
  blocking: number
  /** How many each command has. */
  readonly commands: Map<string, number>
  /** The position of the first. */
  readonly first: number
  firstDiedAt: number
  lastDiedAt: number
}

export interface Grouped {
  readonly groups: readonly ErrorGroup[]
  /** Letters that match the filter, also those whose errors are too many to have a group. */
  readonly matching: number
}

/** Groups that are counted, and shown; commands that a group names; characters of its error. */
const groupsMax = 10_000
const shownGroupsMax = 20
const shownCommandsMax = 3
const shownErrorMax = 300

export async function grouped(letters: AsyncIterable<LetterDocument> | Iterable<LetterDocument>, filter: Filter): Promise<Grouped> {
  const groups = new Map<string, ErrorGroup>()
  let matching = 0
  for await (const letter of letters) {
    if (!matches(letter, filter)) continue
    matching += 1
    const { code, command, position, diedAt, blocks } = letter
    const pattern = errorPattern(letter)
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

export const groupDocument = (group: ErrorGroup): unknown => ({ ...group, commands: Object.fromEntries(group.commands) })

/** No line begins with a bare number: a script that takes positions from the first column finds none. `isPart`: more letters may match. */
export function groupLines({ style }: Terminal, { groups, matching }: Grouped, filter: Filter, isPart = false): string[] {
  const given = filterText(filter)
  const narrowed = given || '[--error <text>] [--command <name>]'
  const shown = groups.slice(0, shownGroupsMax)
  const others = matching - shown.reduce((sum, group) => sum + group.count, 0)
  const ago = (at: number): string => `${formatDuration(Math.max(0, Date.now() - at))} ago`
  const lines = shown.flatMap(({ code, error, count: letters, blocking, commands, first, lastDiedAt }) => {
    const names = [...commands].sort((a, b) => b[1] - a[1]).map(([name]) => name)
    const more = names.length > shownCommandsMax ? ` and ${formatCount(names.length - shownCommandsMax)} more` : ''
    const blocks = blocking === 0 ? '' : `; ${style('yellow', `${pluralize(blocking, 'blocks its key', 'block their keys')}`)}`
    return [
      `${style('bold', `${formatCount(letters)}×`)} ${style('red', code)} in ${names.slice(0, shownCommandsMax).join(', ')}${more}`,
      `  > ${shortened(error, shownErrorMax)}`,
      `  ${style('dim', `the first at position ${first}, the last ${ago(lastDiedAt)}`)}${blocks}`,
      '',
    ]
  })
  return [
    ...lines,
    ...(others === 0 ? [] : [`${formatCount(others)}× other errors`, '']),
    `${isPart ? 'These are the first' : 'Total:'} ${pluralize(matching, 'dead letter')}. # stands for an id or a number.`,
    ...(isPart ? [style('dim', `Group all of them: headrace dlq ls --by-error ${given}`.trimEnd())] : []),
    style('dim', `List them: headrace dlq ls --each ${narrowed}`),
    style('dim', `Redrive them: headrace dlq redrive --all ${narrowed}`),
  ]
}
