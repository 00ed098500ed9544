/** Draws the rates of Headrace and of the pool under a steady load. */
import { benchmarkTable, numberIn } from './benchmark-tables.ts'
import { box, type Colour, picture, pictureWidth, text } from './svg.ts'

const plot = { left: 190, top: 76, width: 500, rowHeight: 54 }

interface Row {
  readonly workload: string
  readonly connections: string
  readonly headrace: number
  readonly pool: number
  readonly ratio: string
}

function readRows(): Row[] {
  return benchmarkTable('| workload | connections | `tables` | pool |').map(
    ([workload = '', connections = '', headrace = '', pool = '', ratio = '']) => ({
      workload,
      connections,
      headrace: numberIn(headrace),
      pool: numberIn(pool),
      ratio: numberIn(ratio).toFixed(1),
    }),
  )
}

export function throughputChart(): string {
  const rows = readRows()
  const rateMax = Math.max(...rows.flatMap(({ headrace, pool }) => [headrace, pool]))
  const bar = (y: number, rate: number, colour: Colour): string[] => {
    const width = Math.round((rate / rateMax) * plot.width)
    return [box(plot.left, y, width, 18, colour, 2), text(plot.left + width + 6, y + 14, rate.toLocaleString('en-US'), { size: 13 })]
  }
  const legend = (x: number, name: string, colour: Colour): string[] => [box(x, 46, 12, 12, colour, 2), text(x + 18, 57, name)]
  const title = 'Durable writes per second over HTTP, with PostgreSQL 1 ms away'
  return picture(title, plot.top + rows.length * plot.rowHeight, [
    text(16, 30, title, { size: 16, weight: 600 }),
    ...legend(plot.left, 'Headrace', 'teal'),
    ...legend(plot.left + 110, 'a pool, with one transaction per request', 'grey'),
    ...rows.flatMap(({ workload, connections, headrace, pool, ratio }, index) => {
      const y = plot.top + index * plot.rowHeight
      return [
        text(16, y + 15, workload),
        text(16, y + 33, `${connections} connections`, { colour: 'muted', size: 13 }),
        ...bar(y, headrace, 'teal'),
        ...bar(y + 20, pool, 'grey'),
        text(pictureWidth - 16, y + 26, `${ratio}×`, { colour: 'teal', size: 20, anchor: 'end', weight: 600 }),
      ]
    }),
  ])
}
