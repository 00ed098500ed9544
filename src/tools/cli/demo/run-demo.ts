/** Implements `headrace demo flash-sale`: runs the flash sale, and prints its progress and results. */
import { randomBytes } from 'node:crypto'
import { existsSync, readdirSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { interruption } from '../shell/shutdown-signals.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import { type Progress, showProgress } from '../shell/progress.ts'
import type { Terminal } from '../shell/terminal.ts'
import { type FlashSaleOptions, type FlashSaleResult, type FlashSaleListener, runFlashSale } from './flash-sale.ts'
import { type NodeStatusLines, startNodeStatusLines } from './node-status-lines.ts'
import { printConsole, printCurlExamples, printVerdict, formatProcesses, toJsonSummary } from './report.ts'
import { ShopTraffic } from './shop-traffic.ts'
import { packageRoot } from '../../../process/package-info.ts'
import { withAbort } from '../../../std/async/timeout.ts'
import { makeTemporaryFolder } from '../../../std/os/private-files.ts'

export interface FlashSaleFlags {
  readonly orders: number
  readonly skus: number
  readonly stock?: number
  readonly buyers: number
  readonly crowd: number
  readonly connections: number
  readonly nodes: number
  readonly partitions: number
  readonly balancer?: 'haproxy' | 'nginx'
  readonly kill: number
  readonly rollingRestart?: boolean
  readonly databases?: string
  readonly killDatabases: number
  readonly queue?: string
  readonly killQueue: number
  readonly seed?: number
  readonly data?: string
  readonly app: string
  readonly once?: boolean
}

const exampleApp = (file: string): string => join(packageRoot(), 'examples/flash-sale', file)

export async function runDemo(terminal: Terminal, options: FlashSaleFlags): Promise<number> {
  const { path, temporary } = prepareDataFolder(options.data)
  const interrupt = interruption()
  // shop.ts adds commands to the example app, which only a demo that keeps serving uses.
  const isShop = options.once !== true && resolve(options.app) === exampleApp('app.ts')
  const sale: FlashSaleOptions = {
    app: isShop ? exampleApp('shop.ts') : resolve(options.app),
    seed: options.seed ?? randomBytes(4).readUInt32BE(),
    orders: options.orders,
    skus: options.skus,
    buyers: options.buyers,
    stock: options.stock ?? null,
    dataDir: path,
    // Orders that are published to Kafka need no connection to a node.
    crowd: options.queue === 'kafka' ? 0 : Math.min(options.crowd, Math.floor(options.orders / 2)),
    connections: options.connections,
    nodes: options.nodes,
    partitions: options.partitions,
    ...(options.balancer === undefined ? {} : { balancer: options.balancer }),
    kills: options.kill,
    rollingRestart: options.rollingRestart === true,
    databases: options.databases ?? (options.nodes > 1 || options.partitions > 1 ? 'postgres' : 'sqlite'),
    databaseKills: options.killDatabases,
    ...(options.queue === undefined ? {} : { queue: options.queue }),
    queueKills: options.killQueue,
    signal: interrupt,
  }
  let keepData = !temporary
  try {
    const result = await runFlashSale(sale, createListener(terminal, sale))
    keepData ||= !result.verdict.ok
    terminal.printJson(toJsonSummary(result))
    printVerdict(terminal, result, sale)
    try {
      if (options.once !== true && !interrupt.aborted) await keepServing(terminal, result, isShop, interrupt)
    } finally {
      await result.balancer?.close()
      await result.nodes.close()
      await result.databases.close()
      await result.queue.close()
    }
    return result.verdict.ok ? exitCodes.ok : exitCodes.failed
  } catch (error) {
    if (interrupt.aborted) return exitCodes.interrupted
    keepData = true
    throw error
  } finally {
    if (!keepData) rmSync(path, { recursive: true, force: true })
  }
}

async function keepServing(terminal: Terminal, result: FlashSaleResult, isShop: boolean, signal: AbortSignal): Promise<void> {
  const { nodes, balancer, plan, verdict } = result
  printCurlExamples(terminal, result)
  // After a failed check, the databases are evidence, and must stay as they are.
  const traffic = verdict.ok ? new ShopTraffic(balancer === null ? nodes.urls : [balancer.url], plan, signal) : null
  const serve = async (): Promise<void> => {
    const hasDeadLetter = isShop && (await traffic?.orderDeliveries()) === true
    if (signal.aborted) return
    await printConsole(terminal, nodes, { hasOrders: traffic !== null, hasDeadLetter })
    await traffic?.stream()
    await new Promise(() => {})
  }
  try {
    await withAbort(serve(), signal)
  } finally {
    await traffic?.close()
  }
}

function prepareDataFolder(dataFlag: string | undefined): { readonly path: string; readonly temporary: boolean } {
  if (dataFlag === undefined) return { path: makeTemporaryFolder(join(tmpdir(), 'headrace-flash-sale-')), temporary: true }
  const path = resolve(dataFlag)
  if (existsSync(path) && readdirSync(path).length > 0)
    throw new CliError(
      exitCodes.usage,
      'data-not-empty',
      `${path} is not empty, but the sale must start without data.`,
      'Specify a new directory, or remove this one.',
    )
  return { path, temporary: false }
}

function createListener(terminal: Terminal, sale: FlashSaleOptions): FlashSaleListener {
  const line = (name: string, text: string): void => terminal.note(`  ${terminal.style('dim', name.padEnd(7))}  ${text}`)
  let progress: Progress | null = null
  let lines: NodeStatusLines | null = null
  let orderedAt = 0
  let remaining = sale.orders
  return {
    started(nodes, plan, readyMs, databases, queue, balancer) {
      const units = plan.items.reduce((sum, item) => sum + item.stock, 0)
      terminal.note(
        terminal.style(
          'bold',
          `Flash sale: ${formatCount(sale.orders)} orders by ${pluralize(sale.buyers, 'buyer')} for ${pluralize(units, 'unit')} of ${pluralize(sale.skus, 'SKU')}`,
        ),
      )
      terminal.note('')
      const ready = `ready after ${formatDuration(readyMs)}`
      if (nodes.all.length === 1) line('server', `${nodes.urls[0]}, ${formatProcesses(nodes)}, ${ready}`)
      else {
        for (const { name, url, pid } of nodes.all) line(name, `${url}, process ${pid}`)
        line('nodes', ready)
      }
      if (balancer !== null) line('proxy', `${sale.balancer} at ${balancer.url}`)
      for (const location of databases.locations) line('data', location)
      if (queue.url !== null) line('queue', queue.description)
    },
    stocked: (ms) => line('stock', `stock and wallets created in ${formatDuration(ms)}`),
    crowdServed({ orders, lastWaitMs }) {
      remaining -= orders
      if (orders > 0) line('crowd', `${pluralize(orders, 'order')} at once, served in ${formatDuration(lastWaitMs)}`)
      if (orders < sale.crowd) line('crowd', `this machine's limits do not allow ${formatCount(sale.crowd)} connections; see ulimit -n`)
    },
    ordering({ nodes, statistics, killer, databaseKiller, queueKiller, restart }) {
      orderedAt = performance.now()
      const nodeLines = startNodeStatusLines(terminal, nodes)
      lines = nodeLines
      const remark = (): string => {
        if (killer.isDown) return terminal.style('yellow', 'killed, restarting')
        if (databaseKiller.isDown) return terminal.style('yellow', 'database killed, restarting')
        if (queueKiller.isDown) return terminal.style('yellow', 'queue killed, restarting')
        const done = [
          ...(sale.kills === 0 ? [] : [`killed ${killer.kills.length} of ${sale.kills}`]),
          ...(sale.databaseKills === 0 ? [] : [`databases ${databaseKiller.kills.length} of ${sale.databaseKills}`]),
          ...(sale.queueKills === 0 ? [] : [`queue ${queueKiller.kills.length} of ${sale.queueKills}`]),
          ...(restart === null ? [] : [`restarted ${restart.restarted} of ${sale.nodes}`]),
        ]
        return done.join(', ')
      }
      progress = showProgress(terminal, 'orders', sale.orders, () => ({
        done: statistics.completed,
        p99Ms: statistics.percentile(99),
        remark: remark(),
        lines: nodeLines.read(),
      }))
    },
    ordered() {
      progress?.stop()
      lines?.stop()
      line(
        'orders',
        `${formatCount(remaining)}${remaining < sale.orders ? ' more' : ''} sent over ${pluralize(sale.connections, 'connection')} in ${formatDuration(performance.now() - orderedAt)}`,
      )
    },
    checking: () => line('check', 'fetching every outcome again and reading the databases'),
  }
}
