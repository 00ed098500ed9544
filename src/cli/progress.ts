/** A line that shows how far a run is: drawn in place on a terminal, now and then a new one elsewhere. Always on standard error. */
import { Lifetime } from '../std/lifetime.ts'
import { count, duration, rendered, type Terminal, widthOf } from './terminal.ts'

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
    const counted = total === null ? count(done) : `${count(done)}/${count(total)}`
    const parts = [counted, `${count(rate(done))}/s`, `p99 ${duration(p99Ms)}`, remark].filter((part) => part !== '')
    const text = `  ${terminal.style('dim', label.padEnd(7))}  ${parts.join('  ')}`
    const room = Math.min(barColumnsMax, terminal.columns - widthOf(text) - 3)
    if (!terminal.live || total === null || room < barColumnsMin) return text
    const full = Math.round(room * Math.min(1, done / total))
    return `${text}  ${'━'.repeat(full)}${'─'.repeat(room - full)}`
  }
  const draw = (): void => {
    const state = read()
    if (!terminal.live) return terminal.note(line(state))
    const { lines = [] } = state
    process.stderr.write(`${[line(state), ...lines].map((each) => again + rendered(each)).join('\n')}${wrapped}${up(lines.length)}`)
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
