/** Prints a node's measurements from a load test next to the predicted values, in human-readable form. */
import { formatBytes, formatCount, formatDuration } from '../../../std/text/format.ts'
import { formatPercent, formatTable, type Terminal } from '../shell/terminal.ts'
import type { CacheStatistics } from './cache-statistics.ts'
import type { CacheSample } from './metrics-poller.ts'
import { type NodeDistribution, explainImbalance } from './node-distribution-monitor.ts'
import type { BacklogStatistics } from './backlog-statistics.ts'

type Row = readonly [name: string, measured: string, predicted: string, remark?: string]

export function printCache(terminal: Terminal, statistics: CacheStatistics, cache: CacheSample | null): void {
  const { measured, predicted, why, keys, ttlMs, room: capacity } = statistics
  printTitle(terminal, 'Cache', measured !== null)
  if (measured !== null) {
    printComparison(terminal, [
      ['hit ratio', formatPercent(measured.hitRatio), formatOptional(predicted?.hitRatio, formatPercent)],
      ['reads per second', formatCount(measured.readsPerSecond), ''],
      [
        'loads per second',
        formatRate(measured.loadsPerSecond),
        formatOptional(predicted?.loadsPerSecond, formatRate),
        'left to the databases',
      ],
      [
        'loads avoided per second',
        formatRate(measured.loadsAvoidedPerSecond),
        formatOptional(predicted?.loadsAvoidedPerSecond, formatRate),
      ],
      ['time per load', formatDuration(measured.loadMs), ''],
      ['invalidations per second', formatRate(measured.floorsRaisedPerSecond), '', 'by commands'],
    ])
    const facts = [
      keys === null ? '' : `${formatCount(keys)} different keys`,
      ttlMs === null ? '' : `kept for ${formatDuration(ttlMs)}`,
      capacity === null ? '' : `capacity ${formatCount(capacity)}`,
      cache === null ? '' : `${formatCount(cache.entries)} cached now (${formatBytes(cache.bytes)})`,
      measured.evictions === 0 ? '' : `${formatCount(measured.evictions)} evicted`,
    ]
    terminal.print(`  ${terminal.style('dim', facts.filter((fact) => fact !== '').join(', '))}`)
  }
  if (why !== null) terminal.print(`  ${measured === null ? '' : 'Not predicted. '}${why}`)
}

/** `isClosedLoop` is true if each connection waited for a response before it sent its next command. */
export function printQueue(terminal: Terminal, statistics: BacklogStatistics, isClosedLoop: boolean): void {
  const { measured, predicted, why, capacityPerSecond, batchTime, batchCommandsMax } = statistics
  printTitle(terminal, 'Queue', true)
  printComparison(terminal, [
    ['commands received per second', formatCount(measured.arrivalPerSecond), ''],
    [
      'commands served per second',
      formatCount(measured.servedPerSecond),
      capacityPerSecond === null ? '' : `≤ ${formatCount(capacityPerSecond)}`,
      capacityPerSecond === null ? '' : `batches of ${formatCount(batchCommandsMax)}`,
    ],
    ['commands in a batch', formatDecimal(measured.batchCommands), formatOptional(predicted?.batchCommands, formatDecimal)],
    [
      'time per batch',
      formatDuration(measured.batchMs),
      batchTime === null ? '' : formatOptional(predicted?.batchMs, formatDuration),
      formatBatchTime(batchTime),
    ],
    ['wait of its oldest command', formatDuration(measured.oldestWaitMs), formatOptional(predicted?.oldestWaitMs, formatDuration)],
    ['from acceptance to the outcome', formatDuration(measured.totalMs), formatOptional(predicted?.totalMs, formatDuration)],
    ['commands in flight', formatDecimal(measured.inFlight), formatOptional(predicted?.inFlight, formatDecimal)],
    ...(measured.queuedOnDisk === null || measured.queuedOnDisk === 0
      ? []
      : [['commands waiting on disk', formatDecimal(measured.queuedOnDisk), ''] as const]),
  ])
  if (why !== null) terminal.print(`  Not predicted. ${why}`)
  else if (isClosedLoop) terminal.print(`  ${terminal.style('dim', 'closed loop: the model assumes that commands arrive at random')}`)
}

export function printNodes(terminal: Terminal, statistics: NodeDistribution): void {
  const { measured, predicted } = statistics
  printTitle(terminal, 'Requests per node', true)
  const busy = (name: string, fraction: number | null): string => (fraction === null ? '' : `${name} busy ${formatPercent(fraction)}`)
  printComparison(
    terminal,
    measured.map(({ name, owner, requests, edgesBusy, ownerBusy }) => [
      name,
      formatCount(requests),
      formatCount(predicted.requests),
      [busy('HTTP', edgesBusy), owner ? busy('owner', ownerBusy) : ''].filter((part) => part !== '').join(', '),
    ]),
  )
  const why = explainImbalance(statistics)
  if (why !== null) terminal.print(`  ${why}`)
}

function printTitle(terminal: Terminal, name: string, hasComparison: boolean): void {
  terminal.print()
  terminal.print(
    `${terminal.style('bold', name)}${hasComparison ? `  ${terminal.style('dim', 'measured by the node, and predicted by the model')}` : ''}`,
  )
}

function printComparison(terminal: Terminal, rows: readonly Row[]): void {
  const dim = (text: string): string => terminal.style('dim', text)
  const heading = ['', dim('measured'), dim('predicted'), '']
  const lines = rows.map(([name, measured, predicted, remark = '']) => [name, measured, terminal.style('cyan', predicted), dim(remark)])
  for (const line of formatTable([heading, ...lines], ['left', 'right', 'right'])) terminal.print(line)
}

function formatOptional(value: number | undefined, format: (value: number) => string): string {
  return value === undefined ? '' : format(value)
}

function formatBatchTime(time: BacklogStatistics['batchTime']): string {
  return time === null ? '' : `${formatDuration(time.fixedMs)} + ${formatDuration(time.commandMs)} each`
}

const formatRate = (value: number): string => (value < 100 ? formatDecimal(value) : formatCount(value))
const formatDecimal = (value: number): string => (value < 100 ? value.toFixed(1) : formatCount(value))
