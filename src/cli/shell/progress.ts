/** A line that shows how far a run is: drawn in place on a terminal, now and then a new one elsewhere. Always on standard error. */
import type { CopyProgress, OnProgress } from '../../home/sqlite/backup/progress.ts'
import { formatBytes, formatCount, formatDuration } from '../../std/text/format.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { rendered, type Terminal, widthOf } from './terminal.ts'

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

const drawMs = 100
/** Between two lines when nobody watches. */
const lineMs = 5_000
/** The shown rate is that of the last seconds, so that a stall can be seen. */
const rateWindowMs = 2_000
/** Before this, a phase has said too little for a guess at the time that is left. */
const guessAfterMs = 1_000
/** Columns of the bar; a narrower terminal gets a shorter one, or none. */
const barColumnsMax = 30
const barColumnsMin = 5

/** Back to the first column, and what is written there cut at the edge instead of wrapped. */
const again = '\r\u001b[2K\u001b[?7l'
const wrapped = '\u001b[?7h'
const up = (lines: number): string => (lines === 0 ? '' : `\u001b[${lines}A`)
/** From here to the end of the screen. */
const erased = '\r\u001b[J'

/** Shows `read()` until stopped. `total` is null when the end is not known. */
export function showProgress(terminal: Terminal, label: string, total: number | null, read: () => ProgressState): Progress {
  const rate = rateMeter()
  const line = ({ done, p99Ms, remark }: ProgressState): string => {
    const counted = total === null ? formatCount(done) : `${formatCount(done)}/${formatCount(total)}`
    const parts = [counted, `${formatCount(rate(done))}/s`, `p99 ${formatDuration(p99Ms)}`, remark].filter((part) => part !== '')
    return withBar(terminal, `  ${terminal.style('dim', label.padEnd(7))}  ${parts.join('  ')}`, total === null ? null : done / total)
  }
  return show(terminal, () => {
    const state = read()
    return [line(state), ...(state.lines ?? [])]
  })
}

/** Shows how far a backup or a restore is, as long as `work` runs. */
export async function withCopyProgress<T>(terminal: Terminal, work: (onProgress: OnProgress) => Promise<T>): Promise<T> {
  let last: CopyProgress | null = null
  let phaseAt = 0
  const progress = show(terminal, () => (last === null ? [] : [copyLine(terminal, last, performance.now() - phaseAt)]))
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
export function copyLine(terminal: Terminal, { phase, bytes: counts }: CopyProgress, phaseMs: number): string {
  const label = `  ${terminal.style('dim', phase.padEnd(7))}`
  if (counts === null) return `${label}  for ${seconds(phaseMs)}`
  const { done, total } = counts
  const share = total === 0 ? 1 : done / total
  const left = share === 0 || phaseMs < guessAfterMs ? '' : `${seconds((phaseMs * (1 - share)) / share)} left`
  const parts = [`${formatBytes(done).padStart(10)} of ${formatBytes(total)}`, `${Math.floor(share * 100)} %`.padStart(5), left.padEnd(16)]
  return withBar(terminal, `${label}${parts.join('  ')}`, share).trimEnd()
}

function seconds(ms: number): string {
  const whole = Math.ceil(ms / 1000)
  return whole < 120 ? `${whole} s` : formatDuration(whole * 1000)
}

function withBar(terminal: Terminal, text: string, share: number | null): string {
  const room = Math.min(barColumnsMax, terminal.columns - widthOf(text) - 3)
  if (!terminal.live || share === null || room < barColumnsMin) return text
  const full = Math.round(room * Math.min(1, share))
  return `${text}  ${'━'.repeat(full)}${'─'.repeat(room - full)}`
}

/** Only a terminal shows more than the first line. */
function show(terminal: Terminal, read: () => readonly string[]): Progress {
  const draw = (): void => {
    const lines = read()
    if (lines[0] === undefined) return
    if (!terminal.live) return terminal.note(lines[0])
    process.stderr.write(`${lines.map((each) => again + rendered(each)).join('\n')}${wrapped}${up(lines.length - 1)}`)
  }
  const life = new Lifetime()
  life.every(terminal.live ? drawMs : lineMs, 'busy', draw)
  return {
    stop() {
      life.end()
      if (terminal.live) process.stderr.write(erased)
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
