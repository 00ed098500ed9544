/** Implements `headrace plan`: reads the measurements of a load test, and prints the estimates that follow from them. */
import { readFileSync } from 'node:fs'
import { buffer } from 'node:stream/consumers'
import { limitTable } from '../../../app/options.ts'
import { predictQueue } from '../../../operate/models/batch-queueing-model.ts'
import { smallResultBytes } from '../../../operate/models/outcome-storage-costs.ts'
import { assumed, type PartitionPlan } from '../../../operate/models/partition-capacity.ts'
import { formatBytes, formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { decodeUtf8, parseJson } from '../../../std/json/parse-json.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import type { NodeDistribution } from '../load/node-distribution-monitor.ts'
import { formatPercent, formatTable, type Terminal } from '../shell/terminal.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { nodeUtilization, type Plan, computePlan, type Rates } from './compute-capacity-plan.ts'
import { computePartitionPlan, printPartitionPlan } from './partition-estimate.ts'
import { printStoragePlan, type StoragePlan, computeStoragePlan } from './storage-estimate.ts'

export interface PlanFlags {
  readonly rate?: number
  /** How long outcomes are retained, in milliseconds. */
  readonly retention?: number
  readonly resultBytes?: number
  readonly nodeRate?: number
  readonly ownerRate?: number
  readonly serverRate?: number
  readonly cores?: number
  readonly available: number
}

const monthMs = 30 * 86_400_000

export async function plan(terminal: Terminal, flags: PlanFlags, file: string | null): Promise<number> {
  const { rate, nodeRate, ownerRate, retention = limitTable.outcomeRetentionMs.default, resultBytes = smallResultBytes } = flags
  const storageAt = (perSecond: number): StoragePlan => computeStoragePlan(perSecond, retention, resultBytes)
  if (rate !== undefined && file === null && nodeRate === undefined && ownerRate === undefined)
    return planWithoutRates(terminal, rate, flags, storageAt)
  if (file === null && (nodeRate === undefined || ownerRate === undefined))
    throw usageError(
      'There is nothing to plan from. Pass the JSON output of a load run, or --node-rate and --owner-rate. For disk and memory, --rate alone is enough.',
      'headrace load order.buy … --json > run.json, then headrace plan run.json',
    )
  const measured = file === null ? null : measuredRates(await readLoadDocument(file), file)
  const rates: Rates = {
    nodePerSecond: nodeRate ?? (measured as Rates).nodePerSecond,
    ownerPerSecond: ownerRate ?? (measured as Rates).ownerPerSecond,
    // The duration of batches is unknown at a rate that comes from `--owner-rate` instead of a measurement.
    batches: ownerRate === undefined ? (measured as Rates).batches : null,
  }
  const result = computePlan(rates, rate ?? null, flags.available)
  // A workload with only queries needs no storage plan, because queries store no outcomes.
  const storage = result.owner === null ? null : storageAt(result.rate)
  const partitions = computePartitionPlan(result, nodeRate ?? rates.nodePerSecond / (measured?.edges ?? 1), flags)
  terminal.printJson({ ...result, room: storage, partitions })
  printPlan(terminal, result, flags)
  if (storage !== null) {
    printTitle(terminal, 'Disk and memory')
    printStoragePlan(terminal, storage)
  }
  printPartitions(terminal, partitions, storageAt)
  return result.ok ? exitCodes.ok : exitCodes.failed
}

function planWithoutRates(terminal: Terminal, rate: number, flags: PlanFlags, storageAt: (perSecond: number) => StoragePlan): number {
  const storage = storageAt(rate)
  const rates = { nodePerSecond: assumed.edgePerSecond, ownerPerSecond: assumed.ownerPerSecond, batches: null }
  const partitions = computePartitionPlan(computePlan(rates, rate, flags.available), assumed.edgePerSecond, flags)
  terminal.printJson({ ok: true, rate, room: storage, partitions })
  terminal.print(`For ${pluralize(Math.round(rate), 'command')} a second`)
  printTitle(terminal, 'Disk and memory')
  printStoragePlan(terminal, storage)
  printPartitions(terminal, partitions, storageAt)
  printTitle(terminal, 'Nodes')
  terminal.print('  A load run shows whether your app reaches this rate, and on how many nodes:')
  terminal.print(`  headrace load … --json | headrace plan - --rate ${rate}`)
  return exitCodes.ok
}

/** Prints nothing if one owner is enough. */
function printPartitions(terminal: Terminal, partitions: PartitionPlan | null, storageAt: (perSecond: number) => StoragePlan): void {
  if (partitions === null || partitions.needed === 1) return
  printTitle(terminal, 'With partitions (a model, not a measurement)')
  printPartitionPlan(terminal, partitions)
  if (!partitions.ok) return
  const { diskBytes, memoryBytes, options } = storageAt(partitions.eachPerSecond).postgres
  terminal.print()
  terminal.print('  The disk and memory above are for one owner, and partitions divide them.')
  terminal.print(`  Each partition needs ${formatBytes(diskBytes)} in PostgreSQL, and ${formatBytes(memoryBytes)} of memory.`)
  if (options.outcomesMax !== undefined) terminal.print(`  outcomesMax applies to each partition, so set it to ${options.outcomesMax}.`)
}

function printTitle(terminal: Terminal, name: string): void {
  terminal.print()
  terminal.print(terminal.style('bold', name))
}

/** The fields that this file reads from the output of `headrace load --json`. */
interface LoadDocument {
  readonly commands: number
  readonly reads: { readonly requests: number } | null
  readonly queue: { readonly batchCommandsMax: number } | null
  readonly nodes: NodeDistribution | null
}

async function readLoadDocument(file: string): Promise<LoadDocument> {
  const failure = (message: string): CliError =>
    new CliError(exitCodes.usage, 'run-unreadable', message, 'It must be the output of headrace load … --json.')
  let content: Buffer
  try {
    content = file === '-' ? await buffer(process.stdin) : readFileSync(file)
  } catch (error) {
    throw failure(`Cannot read ${file}: ${(error as NodeJS.ErrnoException).code ?? errorMessage(error)}.`)
  }
  const name = file === '-' ? 'Standard input' : file
  let document: unknown
  try {
    document = parseJson(decodeUtf8(content, name), name)
  } catch (error) {
    throw failure(errorMessage(error))
  }
  if (typeof document !== 'object' || document === null || !('nodes' in document) || !('commands' in document))
    throw failure(`${name} is not the JSON output of a load run.`)
  return document as LoadDocument
}

function measuredRates({ commands, reads, queue, nodes }: LoadDocument, file: string): Rates & { readonly edges: number } {
  const failure = (message: string): CliError =>
    new CliError(exitCodes.failed, 'run-incomplete', message, 'Run the load again, or give --node-rate and --owner-rate.')
  if (nodes === null) throw failure(`During the load run in ${file}, a node restarted or reported nothing at /metrics.`)
  const { edges, requestMs, batchMs, commandMs } = nodes.costs
  const requests = nodes.measured.reduce((sum, node) => sum + node.requests, 0)
  if (requestMs === null || requestMs === 0)
    throw failure(`The cost of HTTP is unknown: during the load run in ${file}, HTTP ran in the app's process or was idle.`)
  const units = commands > 0 ? commands : (reads?.requests ?? 0)
  const nodePerSecond = ((edges * 1_000) / requestMs) * (units / requests)
  if (queue === null || batchMs === null || commandMs === null) return { edges, nodePerSecond, ownerPerSecond: null, batches: null }
  const batches = { time: { fixedMs: batchMs, commandMs }, commandsMax: queue.batchCommandsMax }
  const { capacityPerSecond } = predictQueue({
    arrivalPerSecond: 0,
    owners: 1,
    batchCommandsMax: batches.commandsMax,
    time: batches.time,
    variation: 0,
  })
  return { edges, nodePerSecond, ownerPerSecond: capacityPerSecond, batches }
}

function printPlan(
  terminal: Terminal,
  { ok, rate, nodes, owner, waits, databases }: Plan,
  { rate: targetRate, available }: PlanFlags,
): void {
  const unit = owner === null ? 'queries' : 'commands'
  const rateRemark = targetRate === undefined ? ', the highest rate before wait times climb' : ''
  terminal.print(`For ${formatCount(rate)} ${unit} a second${owner === null ? '' : rateRemark}`)

  printTitle(terminal, 'Nodes')
  if (owner !== null && !ok) {
    terminal.print(`  ${terminal.style('red', 'No number of nodes is enough.')} One owner applies all commands of an app,`)
    terminal.print(`  ${formatCount(owner.mostPerSecond)} a second at most. For more, use partitions (see below).`)
  } else {
    terminal.print(`  ${terminal.style('bold', pluralize(nodes.needed, 'node'))}, plus one spare in case a node is down.`)
    terminal.print(
      `  Each node accepts ${formatCount(nodes.eachPerSecond)} a second, with HTTP busy ${formatPercent(nodeUtilization)} of the time.`,
    )
  }

  if (owner !== null) {
    printTitle(terminal, 'Waiting')
    terminal.print(
      `  Wait times climb from ${terminal.style('bold', formatCount(owner.waitsClimbFrom))} commands a second, with any number of nodes:`,
    )
    terminal.print(`  one owner applies all commands, ${formatCount(owner.mostPerSecond)} a second at most.`)
    const rows = waits.map(({ perSecond, ms }) => [formatCount(perSecond), formatDuration(ms), perSecond === rate ? '← planned' : ''])
    for (const line of formatTable(rows, ['right', 'right'])) terminal.print(line)
  }

  printTitle(terminal, 'Databases')
  terminal.print('  A command needs all of its databases.')
  terminal.print(`  If each is up ${formatAvailability(available)} of the time, the app's availability is:`)
  const rows = databases.map(({ databases: number, available: availability }) => [
    pluralize(number, 'database'),
    formatAvailability(availability),
    `${formatDuration((1 - availability) * monthMs)} down per month`,
  ])
  for (const line of formatTable(rows, ['left', 'right', 'left'])) terminal.print(line)
}

/** Keeps enough digits to distinguish 99.99 % from 99.999 %. */
const formatAvailability = (value: number): string => `${Number((value * 100).toPrecision(5))} %`
