/** Formats numbers, sizes, durations and times for people. */

/** Created on first use, because creating the first formatter in a process takes about 20 ms. */
let integerFormat: Intl.NumberFormat | undefined

/** Rounds to an integer and groups the digits: 12,345. */
export function formatCount(value: number): string {
  integerFormat ??= new Intl.NumberFormat('en-US', { maximumFractionDigits: 0 })
  return integerFormat.format(value)
}

/** Formats a count with its noun: 1 order, 1,200 orders, 2.5 round trips. */
export function pluralize(count: number, singular: string, plural: string = `${singular}s`): string {
  return `${count.toLocaleString('en-US')} ${count === 1 ? singular : plural}`
}

/** Formats a size in binary units: 512 bytes, 1.5 GiB, 266 GiB. */
export function formatBytes(bytes: number): string {
  const units = ['bytes', 'KiB', 'MiB', 'GiB', 'TiB']
  let unit = 0
  let rest = bytes
  while (rest >= 1024 && unit < units.length - 1) {
    rest /= 1024
    unit += 1
  }
  return `${unit === 0 ? rest : rest.toFixed(rest >= 100 ? 0 : 1)} ${units[unit]}`
}

/** Formats a measured duration: 8 µs, 0.82 ms, 12.0 ms, 3.4 s, 3 h 20 min, 5 d 2 h. */
export function formatDuration(ms: number): string {
  if (!Number.isFinite(ms)) return '–'
  if (ms >= 48 * 3_600_000) return `${Math.floor(ms / 86_400_000)} d ${Math.floor((ms % 86_400_000) / 3_600_000)} h`
  if (ms >= 2 * 3_600_000) return `${Math.floor(ms / 3_600_000)} h ${Math.floor((ms % 3_600_000) / 60_000)} min`
  if (ms >= 120_000) return `${Math.floor(ms / 60_000)} min ${Math.round((ms % 60_000) / 1000)} s`
  if (ms >= 1000) return `${(ms / 1000).toFixed(1)} s`
  if (ms < 0.1) return `${(ms * 1000).toFixed(0)} µs`
  return ms >= 100 ? `${ms.toFixed(0)} ms` : ms >= 10 ? `${ms.toFixed(1)} ms` : `${ms.toFixed(2)} ms`
}

/** Rounds a duration to whole seconds, minutes or hours: 4 s, 12 min, 3 h. */
export function formatElapsed(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1_000))
  return seconds < 120 ? `${seconds} s` : seconds < 7_200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3_600)} h`
}

/** Formats a configured duration in the largest unit that divides it: 1 day, 36 hours, 90 seconds. */
export function formatPeriod(ms: number): string {
  const units = Object.entries({ day: 86_400_000, hour: 3_600_000, minute: 60_000, second: 1_000 })
  const unit = units.find(([, unitMs]) => ms % unitMs === 0)
  return unit === undefined ? formatDuration(ms) : pluralize(ms / unit[1], unit[0])
}

/** Formats a time as the clocks of a time zone show it: Sat 2030-06-01 03:00 Europe/Berlin. Seconds appear unless they are 0. */
export function formatZonedTime(ms: number, timeZone: string): string {
  const date = new Date(ms)
  const weekday = date.toLocaleString('en-US', { timeZone, weekday: 'short' })
  // The Swedish format is that of ISO 8601.
  return `${weekday} ${date.toLocaleString('sv-SE', { timeZone }).replace(/:00$/, '')} ${timeZone}`
}

/** Rounds to three decimals, which keeps JSON documents short. */
export const rounded = (value: number): number => Math.round(value * 1_000) / 1_000
