/** Reads the figures of the charts from the benchmarks page, so that a chart cannot disagree with that page. */
import { readFileSync } from 'node:fs'

/** Returns the cells of each row of the table whose header starts with `header`. */
export function benchmarkTable(header: string): string[][] {
  const page = readFileSync(new URL('../../docs/reference/benchmarks.md', import.meta.url), 'utf8')
  const table = page.split('\n\n').find((block) => block.startsWith(header))
  if (table === undefined) throw new Error(`The benchmarks page has no table that starts with: ${header}`)
  const [, , ...rows] = table.split('\n')
  return rows.map((row) => row.split(/ *\| */).slice(1, -1))
}

/** Returns the median in a cell such as `2,050` or `6.5 (5.7–7.2)`. */
export const numberIn = (cell: string): number => Number.parseFloat(cell.replaceAll(',', ''))
