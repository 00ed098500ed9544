/** A line that shows how far a run is: drawn in place on a terminal, now and then a new one elsewhere. Always on standard error. */
import type { CopyProgress, OnProgress } from '../../home/sqlite/backup/progress.ts'
import { formatBytes, formatCount, formatDuration } from '../../std/text/format.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { renderLine, type Terminal, widthOf } from './terminal.ts'

export interface ProgressState {
  readonly done: number
  /** Milliseconds; NaN while unknown. */
  readonly p99Ms: number
  /** Anything else worth a few words. */
  readonly remark: string
  /** More lines below, which only a terminal shows. */
  readonly lines?: readonly string[]
}

export interface Progress {
  stop(): void
}

const redrawMs = 100
/** Between two lines when nobody watches. */
const logLineMs = 5_000
/** The shown rate is that of the last seconds, so that a stall can be seen. */
const rateWindowMs = 2_000
/** Before this, a phase has said too little for a guess at the time that is left. */
const estimateAfterMs = 1_000
/** Columns of the bar; a narrower terminal gets a shorter one, or none. */
const barColumnsMax = 30
const barColumnsMin = 5

/** Back to the first column, and what is written there cut at the edge instead of wrapped. */
const resetLine = '\r\u001b[2K\u001b[?7l'
const enableWrap = '\u001b[?7h'
const cursorUp = (lines: number): string => (lines === 0 ? '' : `\u001b[${lines}A`)
/** From here to the end of the screen. */
const eraseBelow = '\r\u001b[J'

/** Shows `read()` until stopped. `total` is null when the end is not known. */
export function showProgress(terminal: Terminal, label: string, total: number | null, read: () => ProgressState): Progress {
  const rate = rateMeter()
  const line = ({ done, p99Ms, remark }: ProgressState): string => {
    const counted = total === null ? formatCount(done) : `${formatCount(done)}/${formatCount(total)}`
    const parts = [counted, `${formatCount(rate(done))}/s`, `p99 ${formatDuration(p99Ms)}`, remark].filter((part) => part !== '')
    return withBar(terminal, `  ${terminal.style('dim', label.padEnd(7))}  ${parts.join('  ')}`, total === null ? null : done / total)
  }
  return startDrawing(terminal, () => {
    const state = read()
    return [line(state), ...(state.lines ?? [])]
  })
}

/** Shows how far a backup or a restore is, as long as `work` runs. */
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

/** `phaseMs`: how long the phase has lasted. Columns keep their width, so that the line stands still. */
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

/** Only a terminal shows more than the first line. */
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

/** Takes how much is done so far, and gives the rate of the last seconds. */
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
