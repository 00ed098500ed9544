/** Shows what a node did in a run to a person: what was measured, and beside it what the models say. */
import { formatBytes, formatCount, formatDuration } from '../../std/text/format.ts'
import { percent, table, type Terminal } from '../shell/terminal.ts'
import type { CacheFigures } from './cache-statistics.ts'
import type { CacheSample } from './metrics-poller.ts'
import { type NodesFigures, whyUneven } from './node-distribution.ts'
import type { QueueFigures } from './backlog-statistics.ts'

type Row = readonly [name: string, measured: string, predicted: string, remark?: string]

export function printCache(terminal: Terminal, figures: CacheFigures, cache: CacheSample | null): void {
  const { measured, predicted, why, keys, ttlMs, room } = figures
  title(terminal, 'Cache', measured !== null)
  if (measured !== null) {
    print(terminal, [
      ['hit ratio', percent(measured.hitRatio), shown(predicted?.hitRatio, percent)],
      ['reads per second', formatCount(measured.readsPerSecond), ''],
      ['loads per second', rate(measured.loadsPerSecond), shown(predicted?.loadsPerSecond, rate), 'left to the databases'],
      ['loads avoided per second', rate(measured.loadsAvoidedPerSecond), shown(predicted?.loadsAvoidedPerSecond, rate)],
      ['time per load', formatDuration(measured.loadMs), ''],
      ['invalidations per second', rate(measured.floorsRaisedPerSecond), '', 'through invalidates'],
    ])
    const facts = [
      keys === null ? '' : `${formatCount(keys)} different keys`,
      ttlMs === null ? '' : `kept for ${formatDuration(ttlMs)}`,
      room === null ? '' : `room for ${formatCount(room)}`,
      cache === null ? '' : `${formatCount(cache.entries)} cached now (${formatBytes(cache.bytes)})`,
      measured.evictions === 0 ? '' : `${formatCount(measured.evictions)} evicted`,
    ]
    terminal.print(`  ${terminal.style('dim', facts.filter((fact) => fact !== '').join(', '))}`)
  }
  if (why !== null) terminal.print(`  ${measured === null ? '' : 'Not predicted. '}${why}`)
}

/** `closed`: each connection sent its next command when it had its answer. */
export function printQueue(terminal: Terminal, figures: QueueFigures, closed: boolean): void {
  const { measured, predicted, why, capacityPerSecond, batchTime, batchCommandsMax } = figures
  title(terminal, 'Queue', true)
  print(terminal, [
    ['commands received per second', formatCount(measured.arrivalPerSecond), ''],
    [
      'commands served per second',
      formatCount(measured.servedPerSecond),
      capacityPerSecond === null ? '' : `≤ ${formatCount(capacityPerSecond)}`,
      capacityPerSecond === null ? '' : `batches of ${formatCount(batchCommandsMax)}`,
    ],
    ['commands in a batch', decimal(measured.batchCommands), shown(predicted?.batchCommands, decimal)],
    [
      'time per batch',
      formatDuration(measured.batchMs),
      batchTime === null ? '' : shown(predicted?.batchMs, formatDuration),
      partsOf(batchTime),
    ],
    ['wait of its oldest command', formatDuration(measured.oldestWaitMs), shown(predicted?.oldestWaitMs, formatDuration)],
    ['from acceptance to the outcome', formatDuration(measured.totalMs), shown(predicted?.totalMs, formatDuration)],
    ['commands in flight', decimal(measured.inFlight), shown(predicted?.inFlight, decimal)],
    ...(measured.queuedOnDisk === null || measured.queuedOnDisk === 0
      ? []
      : [['commands waiting on disk', decimal(measured.queuedOnDisk), ''] as const]),
  ])
  if (why !== null) terminal.print(`  Not predicted. ${why}`)
  else if (closed) terminal.print(`  ${terminal.style('dim', 'closed loop: the model assumes that commands arrive at random')}`)
}

/** The requests of each node. */
export function printNodes(terminal: Terminal, figures: NodesFigures): void {
  const { measured, predicted } = figures
  title(terminal, 'Requests per node', true)
  const busy = (name: string, share: number | null): string => (share === null ? '' : `${name} busy ${percent(share)}`)
  print(
    terminal,
    measured.map(({ name, owner, requests, edgesBusy, ownerBusy }) => [
      name,
      formatCount(requests),
      formatCount(predicted.requests),
      [busy('HTTP', edgesBusy), owner ? busy('owner', ownerBusy) : ''].filter((part) => part !== '').join(', '),
    ]),
  )
  const why = whyUneven(figures)
  if (why !== null) terminal.print(`  ${why}`)
}

function title(terminal: Terminal, name: string, beside: boolean): void {
  terminal.print()
  terminal.print(
    `${terminal.style('bold', name)}${beside ? `  ${terminal.style('dim', 'measured by the node, and predicted by the model')}` : ''}`,
  )
}

function print(terminal: Terminal, rows: readonly Row[]): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const heading = ['', dim('measured'), dim('predicted'), '']
  const lines = rows.map(([name, measured, predicted, remark = '']) => [name, measured, terminal.style('cyan', predicted), dim(remark)])
  for (const line of table([heading, ...lines], ['left', 'right', 'right'])) terminal.print(line)
}

function shown(value: number | undefined, as: (value: number) => string): string {
  return value === undefined ? '' : as(value)
}

function partsOf(time: QueueFigures['batchTime']): string {
  return time === null ? '' : `${formatDuration(time.fixedMs)} + ${formatDuration(time.commandMs)} each`
}

/** Few of them with a decimal, many without. */
const rate = (value: number): string => (value < 100 ? decimal(value) : formatCount(value))
const decimal = (value: number): string => (value < 100 ? value.toFixed(1) : formatCount(value))
