/** Draws how long the last buyer of a crowd waits for Headrace and for the pool. */
import { benchmarkTable, numberIn } from './benchmark-tables.ts'
import { box, picture, text } from './svg.ts'

const plot = { left: 190, top: 76, width: 560, rowHeight: 38 }

export function spikeChart(): string {
  const rows = benchmarkTable('| server | seconds until the last buyer is served |').map(([server = '', cell = '']) => ({
    server,
    seconds: numberIn(cell),
    label: `${cell.split(' ')[0]} s`,
  }))
  const secondsMax = Math.max(...rows.map(({ seconds }) => seconds))
  const title = '5,000 buyers order one product at once'
  return picture(title, plot.top + rows.length * plot.rowHeight + 8, [
    text(16, 30, title, { size: 16, weight: 600 }),
    text(16, 54, 'Time until the last buyer is served, with PostgreSQL 1 ms away', { colour: 'muted' }),
    ...rows.flatMap(({ server, seconds, label }, index) => {
      const y = plot.top + index * plot.rowHeight
      const width = Math.round((seconds / secondsMax) * plot.width) || 0
      const isHeadrace = server === 'Headrace'
      return [
        text(16, y + 19, server),
        box(plot.left, y, width, 28, isHeadrace ? 'teal' : 'grey', 2),
        text(plot.left + width + 8, y + 21, label, { colour: isHeadrace ? 'teal' : 'ink', size: 20, weight: 600 }),
      ]
    }),
  ])
}
