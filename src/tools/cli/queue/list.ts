/** Implements `headrace queue ls`, which shows queue depths and message rates. */
import { partitionName, type QueueTopic } from '../../../components/queue/contract.ts'
import { pause } from '../../../std/async/backoff.ts'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import { type Align, isStdoutClosed, formatTable, type Terminal } from '../shell/terminal.ts'
import { openTopics, type QueueFlags, withQueues } from './open-topics.ts'
import {
  type GroupRow,
  groupRows,
  type DepthSample,
  sampleDepths,
  type PartitionRow,
  partitionRows,
  type Rates,
} from '../../../components/queue/depth-sampling.ts'

export interface ListFlags extends QueueFlags {
  readonly group?: readonly string[]
  readonly partitions?: boolean
  /** The time between two samples, in milliseconds. With 0, only one sample is taken and no rates are shown. */
  readonly interval: number
  readonly watch?: boolean
}

/** The minimum time between two samples with `--watch`. */
const watchMsMin = 100
const clearScreen = '\u001b[H\u001b[2J'

export function list(terminal: Terminal, flags: ListFlags, name: string | undefined): Promise<number> {
  const { interval, watch = false, group: only = [] } = flags
  if (watch && interval < watchMsMin) throw usageError(`--watch needs an --interval of at least ${watchMsMin}ms.`)
  return withQueues(flags, async (engine) => {
    const topics = await openTopics(engine, name, only)
    await requireGroups(topics, only)
    let before: DepthSample | null = null
    let now = await sampleDepths(engine, topics, only)
    for (;;) {
      if (interval > 0 && now.groups.length > 0) {
        await pause(interval)
        before = now
        now = await sampleDepths(engine, topics, only)
      }
      const rows = partitionRows(now, before)
      // If the output is piped, the tables are printed one after the other.
      if (watch && !terminal.json && process.stdout.isTTY) process.stdout.write(clearScreen)
      printRows(terminal, rows, flags.partitions === true)
      if (!watch || rows.length === 0 || isStdoutClosed()) return exitCodes.ok
      terminal.print()
    }
  })
}

async function requireGroups(topics: readonly QueueTopic[], only: readonly string[]): Promise<void> {
  const known = new Set((await Promise.all(topics.map((topic) => topic.groups()))).flat())
  const unknown = only.find((group) => !known.has(group))
  if (unknown === undefined) return
  throw new CliError(
    exitCodes.failed,
    'topic-unknown',
    `No topic has a group '${unknown}'.`,
    known.size === 0 ? undefined : `The groups are: ${[...known].sort().join(', ')}.`,
  )
}

function printRows(terminal: Terminal, rows: readonly PartitionRow[], perPartition: boolean): void {
  const groups = groupRows(rows)
  for (const row of perPartition ? rows : groups) terminal.printJson(row)
  if (rows.length === 0) {
    terminal.print('No topic has been declared.')
    return
  }
  const lines = perPartition ? partitionLines(terminal, rows) : groupLines(terminal, groups)
  for (const line of lines) terminal.print(line)
  const topics = new Set(rows.map(({ topic }) => topic)).size
  terminal.print()
  terminal.print(
    `${pluralize(topics, 'topic')}, ${pluralize(groups.length, 'group')}.${perPartition ? '' : ' --partitions shows them by partition.'}`,
  )
}

function groupLines(terminal: Terminal, rows: readonly GroupRow[]): string[] {
  return formatColumns<GroupRow>(terminal, rows, [
    ['topic', 'left', ({ topic }, index) => (rows[index - 1]?.topic === topic ? '' : topic)],
    ['group', 'left', ({ group }) => group],
    ...depthColumns(terminal),
    ...rateColumns(rows),
    [
      'consumed',
      'right',
      ({ leased, partitions, depth }) => {
        const text = `${leased}/${partitions}`
        return leased === 0 && depth > 0 ? terminal.style('red', text) : text
      },
    ],
    ['', 'left', (row) => formatRemark(terminal, row, row.leased === 0)],
  ])
}

function partitionLines(terminal: Terminal, rows: readonly PartitionRow[]): string[] {
  return formatColumns<PartitionRow>(terminal, rows, [
    ['topic', 'left', ({ topic }, index) => (rows[index - 1]?.topic === topic ? '' : topic)],
    ['group', 'left', ({ topic, group }, index) => (rows[index - 1]?.topic === topic && rows[index - 1]?.group === group ? '' : group)],
    ['partition', 'right', ({ partition }) => partitionName(partition)],
    ...depthColumns(terminal),
    ...rateColumns(rows),
    ['epoch', 'right', ({ epoch }) => (epoch === 0 ? '–' : String(epoch))],
    ['consumers', 'right', ({ leases, depth }) => (leases === 0 && depth > 0 ? terminal.style('red', '0') : String(leases))],
    ['', 'left', (row) => formatRemark(terminal, row, row.leases === 0)],
  ])
}

type Column<Row> = readonly [heading: string, align: Align, cell: (row: Row, index: number) => string]
type Depths = Pick<PartitionRow, 'depth' | 'delayed' | 'dead' | 'oldestAgeMs' | 'paused'>

function formatColumns<Row>(terminal: Terminal, rows: readonly Row[], columns: readonly Column<Row>[]): string[] {
  const heading = columns.map(([name]) => terminal.style('dim', name))
  const cells = rows.map((row, index) => columns.map(([, , cell]) => cell(row, index)))
  return formatTable(
    [heading, ...cells],
    columns.map(([, align]) => align),
  )
}

const depthColumns = (terminal: Terminal): Column<Depths>[] => [
  ['depth', 'right', ({ depth }) => formatCount(depth)],
  ['delayed', 'right', ({ delayed }) => formatCount(delayed)],
  ['dead', 'right', ({ dead }) => (dead === 0 ? '0' : terminal.style('yellow', formatCount(dead)))],
  ['oldest', 'right', ({ oldestAgeMs }) => (oldestAgeMs === null ? '–' : formatDuration(oldestAgeMs))],
]

/** Shows the incoming and outgoing rates if the engine reports them, and otherwise the growth. A single sample has no rates. */
function rateColumns(rows: readonly Rates[]): Column<Rates>[] {
  if (rows.some(({ outPerSecond }) => outPerSecond !== null))
    return [
      ['in/s', 'right', ({ inPerSecond }) => formatRate(inPerSecond)],
      ['out/s', 'right', ({ outPerSecond }) => formatRate(outPerSecond)],
    ]
  if (rows.some(({ growthPerSecond }) => growthPerSecond !== null))
    return [['growth/s', 'right', ({ growthPerSecond: growth }) => `${growth !== null && growth > 0 ? '+' : ''}${formatRate(growth)}`]]
  return []
}

function formatRate(perSecond: number | null): string {
  if (perSecond === null) return '–'
  return Math.abs(perSecond) >= 10 || Number.isInteger(perSecond) ? formatCount(perSecond) : perSecond.toFixed(1)
}

function formatRemark(terminal: Terminal, { paused, depth }: Depths, unconsumed: boolean): string {
  if (paused === true) return terminal.style('yellow', 'paused')
  return unconsumed && depth > 0 ? terminal.style('red', 'no consumer') : ''
}
