/** A live chart with its figures. The figures sum up the chart, or are those of the second under the pointer. */
import { useEffect, useLayoutEffect, useRef, useState } from 'preact/hooks'
import uPlot from 'uplot'
import type { ActivitySample } from '../../../../link/history-contract.ts'
import { formatClock, formatHourAndMinute } from '../../format.ts'

interface Series {
  readonly label: string
  readonly field: keyof ActivitySample
  /** The name of a tone in the style sheet. */
  readonly colour: string
  /** How the figure sums up the samples. Default: 'average'. */
  readonly summary?: 'average' | 'highest' | 'now'
}

export interface ChartKind {
  readonly title: string
  /** If true, each series is drawn on top of the previous one, and the main figure is their sum. Otherwise it is the first series. */
  readonly isStacked?: boolean
  readonly isDuration?: boolean
  readonly series: readonly Series[]
  format(value: number | null | undefined): string
}

interface ChartProps {
  readonly kind: ChartKind
  readonly samples: readonly ActivitySample[]
  readonly until: number
  readonly rangeMs: number
}

const height = 132
/** Samples that are further apart than this are not connected. */
const gapMsMin = 5_000
const compact = new Intl.NumberFormat('en-US', { notation: 'compact', maximumSignificantDigits: 3 })

export function Chart({ kind, samples, until, rangeMs }: ChartProps) {
  const holder = useRef<HTMLDivElement>(null)
  const plot = useRef<uPlot>(null)
  const [pointedAt, setPointedAt] = useState<number | null>(null)

  useLayoutEffect(() => {
    const element = holder.current as HTMLDivElement
    const created = new uPlot(optionsOf(kind, element, setPointedAt), dataOf(kind, []), element)
    plot.current = created
    const sizes = new ResizeObserver(() => created.setSize({ width: element.clientWidth, height }))
    const themes = new MutationObserver(() => created.redraw())
    sizes.observe(element)
    themes.observe(document.documentElement, { attributeFilter: ['data-theme'] })
    return () => {
      sizes.disconnect()
      themes.disconnect()
      created.destroy()
    }
  }, [kind])
  useEffect(() => {
    const inRange = samples.filter(({ at }) => at >= until - rangeMs - gapMsMin)
    plot.current?.setData(dataOf(kind, inRange), false)
    plot.current?.setScale('x', { min: until - rangeMs, max: until })
  }, [kind, samples, until, rangeMs])

  const pointed = samples.find(({ at }) => at === pointedAt)
  const shown = pointed === undefined ? samples.filter(({ at }) => at > until - rangeMs) : [pointed]
  const values = kind.series.map((series) => summaryOf(series, shown))
  const caption = [...new Set(kind.series.map(({ summary = 'average' }) => summary))].join(' and ')
  const figure = kind.isStacked === true && samples.length > 0 ? values.reduce<number>((sum, value) => sum + (value ?? 0), 0) : values[0]
  return (
    <section class="card chart">
      <h2>{kind.title}</h2>
      <div class="figures">
        <strong>{kind.format(figure)}</strong>
        <ul>
          {kind.series.map(({ label, colour }, index) => (
            <li key={label}>
              <i class={`swatch ${colour}`} />
              {label} {kind.series.length > 1 && <b>{kind.format(values[index])}</b>}
            </li>
          ))}
        </ul>
      </div>
      <small>{pointed === undefined ? caption : formatClock(pointed.at)}</small>
      <div ref={holder} class="plot" role="img" aria-label={`${kind.title}, as a chart of the last ${rangeMs / 60_000} min`} />
    </section>
  )
}

function summaryOf({ field, summary }: Series, samples: readonly ActivitySample[]): number | undefined {
  const values = samples.flatMap((sample) => sample[field] ?? [])
  if (summary === 'now' || values.length === 0) return values.at(-1)
  return summary === 'highest' ? Math.max(...values) : values.reduce((sum, value) => sum + value) / values.length
}

function formatTick(tick: number, { isDuration }: ChartKind): string {
  if (isDuration !== true || tick === 0) return Number.isInteger(tick) ? compact.format(tick) : ''
  return tick < 1_000 ? `${compact.format(tick)} ms` : `${compact.format(tick / 1_000)} s`
}

/** The series are in reverse order, because the top of a stack must be drawn first. */
function dataOf({ series, isStacked }: ChartKind, samples: readonly ActivitySample[]): uPlot.AlignedData {
  const points = samples.flatMap((sample, index) =>
    sample.at - (samples[index - 1]?.at ?? sample.at) > gapMsMin ? [{ at: sample.at - 1 }, sample] : [sample],
  ) as Partial<ActivitySample>[]
  const columns = series.map(({ field }, index) =>
    points.map((point, at) => {
      const value = point[field] ?? null
      if (value === null || isStacked !== true || index === 0) return value
      // Where a series stays at zero, its line would cover the line below it.
      if (!value && !points[at - 1]?.[field] && !points[at + 1]?.[field]) return null
      return series.slice(0, index).reduce((sum, below) => sum + (point[below.field] ?? 0), value)
    }),
  )
  return [points.map(({ at = 0 }) => at), ...columns.reverse()]
}

function optionsOf(kind: ChartKind, element: HTMLElement, onPoint: (at: number | null) => void): uPlot.Options {
  // A canvas cannot use the variables of a style sheet, so each drawing reads them.
  const colourOf = (name: string) => (): string => getComputedStyle(element).getPropertyValue(`--${name}`)
  const axis = { stroke: colourOf('muted'), font: `11px ${getComputedStyle(element).fontFamily}`, ticks: { show: false } }
  const series = kind.series.map(({ colour }, index) => ({
    stroke: colourOf(`${colour}-line`),
    width: 1.5,
    ...((kind.isStacked === true || index === 0) && { fill: colourOf(`${colour}-soft`) }),
    // A value between two gaps has no line, so it needs a dot.
    points: { show: false, size: 4, fill: colourOf(`${colour}-line`), filter: isolatedIndexes },
  }))
  return {
    width: element.clientWidth,
    height,
    ms: 1,
    padding: [8, 16, 0, 0],
    legend: { show: false },
    cursor: { y: false, drag: { x: false, y: false }, points: { show: false }, sync: { key: 'overview' } },
    scales: { y: { range: (_plot, _min, max) => [0, Math.max(kind.isDuration === true ? 1 : 3, (max ?? 0) * 1.15)] } },
    axes: [
      {
        ...axis,
        size: 22,
        gap: 6,
        space: 90,
        grid: { show: false },
        values: (_plot, times, _axis, _space, stepMs) => times.map(stepMs < 60_000 ? formatClock : formatHourAndMinute),
      },
      {
        ...axis,
        size: 52,
        gap: 8,
        space: 22,
        grid: { stroke: colourOf('hairline'), width: 1 },
        values: (_plot, ticks) => ticks.map((tick) => formatTick(tick, kind)),
      },
    ],
    series: [{}, ...series.reverse()],
    hooks: { setCursor: [({ cursor, data }) => onPoint(cursor.idx == null ? null : (data[0][cursor.idx] ?? null))] },
  }
}

function isolatedIndexes({ data }: uPlot, series: number): number[] {
  const values = Array.from(data[series] ?? [])
  return values.flatMap((value, index) => (value != null && values[index - 1] == null && values[index + 1] == null ? [index] : []))
}
