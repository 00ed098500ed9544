/**
 * Formats the end of a test run: why tests were skipped, the five slowest files, the time, the command that repeats a
 * failure, and last one plain line, `N passed, N failed, N skipped`, for programs that read the output.
 */

/** The result of one run of Vitest. */
export interface Report {
  passed: number
  failed: number
  skipped: number
  /** One entry for each skipped test. */
  readonly skipReasons: string[]
  readonly files: { readonly name: string; readonly ms: number; readonly hasFailed: boolean }[]
}

const slowestMax = 5

export function summaryOf(reports: readonly Report[], elapsedMs: number): string {
  const sum = (field: 'passed' | 'failed' | 'skipped'): number => reports.reduce((total, report) => total + report[field], 0)
  const files = reports.flatMap((report) => report.files)
  const reasons = reports.flatMap((report) => report.skipReasons)
  const skips = [...new Set(reasons)].sort().map((why) => `${String(reasons.filter((each) => each === why).length).padStart(5)}  ${why}`)
  const slowest = files.toSorted((a, b) => b.ms - a.ms).slice(0, slowestMax)
  const failedFiles = [...new Set(files.flatMap(({ name, hasFailed }) => (hasFailed ? [name] : [])))].sort()
  const lines = [
    ...(skips.length > 0 ? ['Skipped:', ...skips] : []),
    'Slowest files:',
    ...slowest.map(({ name, ms }) => `${(ms / 1000).toFixed(1).padStart(7)} s  ${name}`),
    `Time: ${durationOf(elapsedMs)}`,
    ...(failedFiles.length > 0 ? [`To repeat: ${commandFor(failedFiles)}`] : []),
    `${sum('passed')} passed, ${sum('failed')} failed, ${sum('skipped')} skipped`,
  ]
  return `${lines.join('\n')}\n`
}

function durationOf(ms: number): string {
  const seconds = Math.round(ms / 1000)
  return seconds < 120 ? `${seconds} s` : `${Math.floor(seconds / 60)} min ${seconds % 60} s`
}

function commandFor(files: readonly string[]): string {
  const variables = ['HEADRACE_SEED', 'HEADRACE_CASES'].flatMap((name) => (process.env[name] ? [`${name}=${process.env[name]}`] : []))
  return [...variables, 'npm test', '--', ...files].join(' ')
}
