/** Prints follow-ups and schedules for people. */
import type { FollowUpDocument, FollowUpListDocument } from '../../../edge/routes/follow-up-routes.ts'
import type { ScheduleView } from '../../../link/follow-up-contract.ts'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { causeFields, printFields, printValue } from '../shell/details.ts'
import { formatTable, type Terminal, truncateText } from '../shell/terminal.ts'
import type { Action } from './requests.ts'

export interface ListFilter {
  readonly after: number
  readonly command?: string
  readonly key?: string
  readonly name?: string
}

/** The list shortens a key to the width that the other columns usually leave, so that one key cannot wrap every row. */
const keyWidthOf = ({ columns }: Terminal): number => Math.max(12, columns - 68)

const stateDescriptions: Readonly<Record<FollowUpDocument['state'], string>> = {
  waiting: 'waiting for its time or its turn',
  performing: 'performing: perform was called, and has not succeeded yet',
  performed: 'performed: the result is stored, and run is next',
  accepted: 'accepted: now a waiting command or a dead letter',
}

export function printList(terminal: Terminal, page: FollowUpListDocument, { after, command, key, name }: ListFilter): void {
  const { followUps, total, more, isPerformPaused } = page
  const schedules = page.schedules.filter((schedule) => command === undefined || schedule.command === command)
  if (schedules.length > 0 && after === 0 && (key ?? name) === undefined)
    printTable(terminal, ['schedule', 'command', 'next', 'cron'], schedules.map(scheduleRow))
  const last = followUps.at(-1)
  const rows = followUps.map((followUp) => followUpRow(followUp, keyWidthOf(terminal)))
  // The name is the last column, because it can be long, and must stay complete so that it can be copied.
  if (last !== undefined) printTable(terminal, ['number', 'command', 'state', 'due', 'key', 'name'], rows, ['right'])

  const stored = `${pluralize(total, 'follow-up is', 'follow-ups are')} stored.`
  if (last === undefined) terminal.print(total === 0 ? 'No follow-ups.' : `No follow-up matches. ${stored}`)
  else if (more) terminal.print(`${stored} Showing ${formatCount(followUps.length)}. Continue with --after ${last.number}.`)
  else terminal.print(`${stored} Details: headrace scheduled show <number>`)
  if (followUps.some(({ state }) => state === 'accepted'))
    terminal.print(terminal.style('dim', `${stateDescriptions.accepted} (headrace dlq ls)`))
  if (!isPerformPaused) return
  terminal.print(terminal.style('yellow', 'perform is paused, because this is a restored or moved copy of the app.'))
  terminal.print('If this copy is the live app, run: headrace scheduled allow-perform')
}

function printTable(terminal: Terminal, heading: readonly string[], rows: readonly string[][], align: readonly 'right'[] = []): void {
  for (const line of formatTable([heading.map((name) => terminal.style('dim', name)), ...rows], align)) terminal.print(line)
  terminal.print()
}

function scheduleRow({ name, command, nextAt, cron, timezone }: ScheduleView): string[] {
  return [name, command, nextAt === null ? 'never' : formatRelative(nextAt), `${cron} (${timezone})`]
}

function followUpRow({ number, command, state, dueAt, retryAt, attempts, key = '–', name }: FollowUpDocument, keyWidth: number): string[] {
  const isRetrying = state === 'performing' && retryAt !== null
  const shownKey = truncateText(key, keyWidth)
  return [String(number), command, isRetrying ? `failed ${attempts}×` : state, formatRelative(retryAt ?? dueAt), shownKey, name ?? '–']
}

export function printFollowUp(terminal: Terminal, followUp: FollowUpDocument): void {
  const { command, key, name, number, id, tenant, cause, state, dueAt, attempts, lastFailure, retryAt } = followUp
  printFields(terminal, {
    command,
    key,
    name: name ?? '–',
    number: String(number),
    id,
    tenant,
    ...causeFields(cause),
    state: stateDescriptions[state],
    due: formatTime(dueAt),
    failed: attempts === 0 ? undefined : `${pluralize(attempts, 'call')} of perform`,
    error: lastFailure === null ? undefined : `${terminal.style('red', lastFailure.code)}  ${lastFailure.message}`,
    retry: retryAt === null ? undefined : formatTime(retryAt),
  })
  printValue(terminal, 'input', followUp.input)
}

export function doneMessage(action: Action, { number, command, state }: FollowUpDocument): string {
  if (action !== 'cancel') return `${number}  ${command} ${action === 'retry' ? 'is due now' : 'given up'}`
  return `${number}  ${command} cancelled${state === 'accepted' ? '. If it is a dead letter, drop the letter too.' : ''}`
}

const formatTime = (at: number): string => `${new Date(at).toISOString()}, ${formatRelative(at)}`

function formatRelative(at: number): string {
  const ms = at - Date.now()
  if (Math.abs(ms) < 1_000) return 'now'
  return ms > 0 ? `in ${formatDuration(ms)}` : `${formatDuration(-ms)} ago`
}
