/** Formats times, rates and JSON for the pages. Times are shown in the browser's time zone. */
import { formatCount, formatDuration, formatElapsed } from '../../std/text/format.ts'
import { parseOrUndefined } from './state/api.ts'

const clock = new Intl.DateTimeFormat('en-GB', { hour: '2-digit', minute: '2-digit', second: '2-digit' })
const day = new Intl.DateTimeFormat('en-GB', { weekday: 'short', day: 'numeric', month: 'short' })
const dayWithYear = new Intl.DateTimeFormat('en-GB', { day: 'numeric', month: 'short', year: 'numeric' })
const dayMs = 86_400_000

export const timeZone = clock.resolvedOptions().timeZone

export const formatClock = (at: number): string => clock.format(at)
export const formatHourAndMinute = (at: number): string => formatClock(at).slice(0, 5)
export const formatExactClock = (at: number): string => `${formatClock(at)}.${String(Math.floor(at) % 1_000).padStart(3, '0')}`

/** Today, Tomorrow, Yesterday, or the date. */
export function formatDay(at: number): string {
  const midnight = (time: number): number => new Date(time).setHours(0, 0, 0, 0)
  const days = Math.round((midnight(at) - midnight(Date.now())) / dayMs)
  return ['Yesterday', 'Today', 'Tomorrow'][days + 1] ?? (Math.abs(days) < 180 ? day : dayWithYear).format(at)
}

export const formatTime = (at: number): string => `${formatDay(at)} ${formatClock(at)}`

/** 4 s ago, in 12 min. */
export function formatRelative(at: number): string {
  const ms = Math.abs(at - Date.now())
  if (ms < 1_500) return 'now'
  const span = ms < 2 * dayMs ? formatElapsed(ms) : `${Math.round(ms / dayMs)} days`
  return at > Date.now() ? `in ${span}` : `${span} ago`
}

export const formatMs = (ms: number | null | undefined): string => (ms == null ? '–' : formatDuration(ms))

/** Keeps a decimal only where it matters: 0.4, 7.5, 12,345. */
export function formatNumber(value: number | null | undefined): string {
  if (value == null) return '–'
  if (value > 0 && value < 0.05) return '<0.1'
  return value < 10 ? String(Math.round(value * 10) / 10) : formatCount(value)
}

export const formatShare = (share: number): string => `${formatNumber(share * 100)}%`

/** Indents JSON text. Other text, such as JSON that was cut off, stays as it is. */
export function indentJson(text: string): string {
  const value = parseOrUndefined(text)
  return value === undefined ? text : JSON.stringify(value, null, 2)
}
