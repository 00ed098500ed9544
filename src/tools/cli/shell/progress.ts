/**
 * Shows the progress of a long operation on standard error. On a terminal, the progress line is redrawn in place.
 * Otherwise, a new line is printed periodically.
 */
import type { CopyProgress, OnProgress } from '../../../home/sqlite/backup/progress.ts'
import { formatBytes, formatCount, formatDuration } from '../../../std/text/format.ts'
import { Lifetime } from '../../../std/async/lifetime.ts'
import { renderLine, type Terminal, widthOf } from './terminal.ts'

export interface ProgressState {
  readonly done: number
  /** NaN until the value is known. Omitted if the work has no latency. */
  readonly p99Ms?: number
  readonly remark: string
  /** Additional lines below the progress line. They are shown only on a terminal. */
  readonly lines?: readonly string[]
}

export interface Progress {
  stop(): void
}

const redrawMs = 100
/** The interval between progress lines when standard error is not a terminal. */
const logLineMs = 5_000
/** The displayed rate is averaged over this short window, so that a stall is visible. */
const rateWindowMs = 2_000
/** The remaining time is estimated only after a phase has run this long. Before that, there is too little data. */
const estimateAfterMs = 1_000
/** A narrow terminal gets a shorter bar or no bar. */
const barColumnsMax = 30
const barColumnsMin = 5

/** Moves the cursor to the first column, clears the line, and turns off line wrapping so that long text is truncated. */
const resetLine = '\r\u001b[2K\u001b[?7l'
const enableWrap = '\u001b[?7h'
const cursorUp = (lines: number): string => (lines === 0 ? '' : `\u001b[${lines}A`)
/** Erases everything from the cursor's line to the end of the screen. */
const eraseBelow = '\r\u001b[J'

/** `total` is null if the total amount of work is unknown. */
export function showProgress(terminal: Terminal, label: string, total: number | null, read: () => ProgressState): Progress {
  const rate = rateMeter()
  const line = ({ done, p99Ms, remark }: ProgressState): string => {
    const counted = total === null ? formatCount(done) : `${formatCount(done)}/${formatCount(total)}`
    const latency = p99Ms === undefined ? '' : `p99 ${formatDuration(p99Ms)}`
    const parts = [counted, `${formatCount(rate(done))}/s`, latency, remark].filter((part) => part !== '')
    return withBar(terminal, `  ${terminal.style('dim', label.padEnd(7))}  ${parts.join('  ')}`, total === null ? null : done / total)
  }
  return startDrawing(terminal, () => {
    const state = read()
    return [line(state), ...(state.lines ?? [])]
  })
}

export async function withCopyProgress<T>(terminal: Terminal, work: (onProgress: OnProgress) => Promise<T>): Promise<T> {
  let last: CopyProgress | null = null
  let phaseAt = 0
  const progress = startDrawing(terminal, () => (last === null ? [] : [formatCopyProgress(terminal, last, performance.now() - phaseAt)]))
  try {
    return await work((next) => {
      if (next.phase !== last?.phase) phaseAt = performance.now()
      last = next
    })
  } finally {
    progress.stop()
  }
}

/** `phaseMs` is the elapsed time of the current phase. The columns have fixed widths, so that the text does not shift. */
export function formatCopyProgress(terminal: Terminal, { phase, bytes: counts }: CopyProgress, phaseMs: number): string {
  const label = `  ${terminal.style('dim', phase.padEnd(7))}`
  if (counts === null) return `${label}  for ${formatSeconds(phaseMs)}`
  const { done, total } = counts
  const fraction = total === 0 ? 1 : done / total
  const remainingText = fraction === 0 || phaseMs < estimateAfterMs ? '' : `${formatSeconds((phaseMs * (1 - fraction)) / fraction)} left`
  const parts = [
    `${formatBytes(done).padStart(10)} of ${formatBytes(total)}`,
    `${Math.floor(fraction * 100)} %`.padStart(5),
    remainingText.padEnd(16),
  ]
  return withBar(terminal, `${label}${parts.join('  ')}`, fraction).trimEnd()
}

function formatSeconds(ms: number): string {
  const wholeSeconds = Math.ceil(ms / 1000)
  return wholeSeconds < 120 ? `${wholeSeconds} s` : formatDuration(wholeSeconds * 1000)
}

function withBar(terminal: Terminal, text: string, fraction: number | null): string {
  const barColumns = Math.min(barColumnsMax, terminal.columns - widthOf(text) - 3)
  if (!terminal.isInteractive || fraction === null || barColumns < barColumnsMin) return text
  const filledColumns = Math.round(barColumns * Math.min(1, fraction))
  return `${text}  ${'━'.repeat(filledColumns)}${'─'.repeat(barColumns - filledColumns)}`
}

function startDrawing(terminal: Terminal, read: () => readonly string[]): Progress {
  const draw = (): void => {
    const lines = read()
    if (lines[0] === undefined) return
    if (!terminal.isInteractive) return terminal.note(lines[0])
    process.stderr.write(`${lines.map((each) => resetLine + renderLine(each)).join('\n')}${enableWrap}${cursorUp(lines.length - 1)}`)
  }
  const lifetime = new Lifetime()
  lifetime.every(terminal.isInteractive ? redrawMs : logLineMs, 'busy', draw)
  return {
    stop() {
      lifetime.end()
      if (terminal.isInteractive) process.stderr.write(eraseBelow)
    },
  }
}

/** Returns a function that takes the amount of work done so far, and returns the rate per second over the last `rateWindowMs`. */
export function rateMeter(): (done: number) => number {
  const samples: { readonly at: number; readonly done: number }[] = [{ at: performance.now(), done: 0 }]
  return (done) => {
    const at = performance.now()
    samples.push({ at, done })
    while (samples.length > 2 && at - (samples[1] as { at: number }).at > rateWindowMs) samples.shift()
    const first = samples[0] as { at: number; done: number }
    return at === first.at ? 0 : ((done - first.done) * 1000) / (at - first.at)
  }
}
