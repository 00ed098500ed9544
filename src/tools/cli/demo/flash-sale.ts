/**
 * Runs the whole flash sale demo. It starts the nodes as separate processes, creates the stock and the wallets, and opens
 * the sale with a crowd. It sends the remaining orders while it kills nodes. Then it fetches the outcomes again, reads
 * the databases, and verifies the results.
 */
import { createRandom } from '../../../std/random.ts'
import { CliError, exitCodes, usageError } from '../shell/exit-codes.ts'
import type { CompletedJob } from '../load/response.ts'
import { type LoadResult, runLoad } from '../load/load-generator.ts'
import { bulkSender, type Sender, singleSender } from '../load/request-senders.ts'
import { type LoadSummary, ResponseStatistics } from '../load/response-statistics.ts'
import { createTransport, type Transport } from '../load/transport.ts'
import { crowdSizeMax, gatherCrowd } from './crowd.ts'
import { readSale, type SaleState } from './read-sale-state.ts'
import { roundRobin, type Kill, NodeKiller } from './node-killer.ts'
import { allowsPartitions, allowsSeveralNodes, setUpDatabases, type DatabaseSetup, startsServers } from './database-setup.ts'
import { freePort } from '../../../std/net/free-port.ts'
import type { NodeProcess } from './node-process.ts'
import { checkOutcomes, resolvePending } from './outcome-check.ts'
import { setUpQueue, startsQueueServer } from './queue-setup.ts'
import type { QueueSetup } from './queue-contract.ts'
import { orderId, orderInput, planSale, type SaleOptions, type SalePlan } from './sale-data-generator.ts'
import { rateBetweenKills } from './throughput-between-kills.ts'
import { OrderRecords } from './order-records.ts'
import { RollingRestart } from './rolling-restart.ts'
import { openBalancer, type SaleBalancer } from './sale-balancer.ts'
import { SaleNodes } from './sale-nodes.ts'
import { verifySale, type Verdict } from './result-checks.ts'

export interface FlashSaleOptions extends SaleOptions {
  readonly app: string
  readonly dataDir: string
  readonly crowd: number
  readonly connections: number
  /** Several nodes share a home in PostgreSQL. */
  readonly nodes: number
  readonly partitions: number
  /** Without a balancer, the client selects a node for each order. */
  readonly balancer?: 'haproxy' | 'nginx'
  readonly kills: number
  readonly rollingRestart: boolean
  /** The locations of the databases, in the format that `setUpDatabases` accepts. */
  readonly databases: string
  readonly databaseKills: number
  /** The queue that orders go through, in the format that `setUpQueue` accepts. */
  readonly queue?: string
  readonly queueKills: number
  readonly signal: AbortSignal
}

export interface FlashSaleProgress {
  readonly nodes: SaleNodes
  readonly statistics: ResponseStatistics
  readonly killer: NodeKiller
  readonly databaseKiller: NodeKiller
  readonly queueKiller: NodeKiller
  /** Null if no rolling restart was requested. */
  readonly restart: RollingRestart | null
}

export interface FlashSaleListener {
  started(
    nodes: SaleNodes,
    plan: SalePlan,
    readyMs: number,
    databases: DatabaseSetup,
    queue: QueueSetup,
    balancer: SaleBalancer | null,
  ): void
  stocked(ms: number): void
  crowdServed(crowd: CrowdReport): void
  ordering(progress: FlashSaleProgress): void
  ordered(): void
  checking(): void
}

export interface FlashSaleResult {
  /** The nodes, which are still running when the result is returned. */
  readonly nodes: SaleNodes
  readonly balancer: SaleBalancer | null
  readonly databases: DatabaseSetup
  readonly plan: SalePlan
  readonly verdict: Verdict
  readonly state: SaleState
  readonly load: LoadSummary
  readonly crowd: CrowdReport
  /** The number of orders per second while no process was down. Null if no order received a response in that time. */
  readonly throughputBetweenKills: number | null
  readonly kills: readonly Kill[]
  /** Empty if the app has no partitions. */
  readonly partitions: readonly PartitionReport[]
  readonly restarted: number
  readonly databaseKills: readonly Kill[]
  readonly queue: QueueSetup
  readonly queueKills: readonly Kill[]
}

export interface CrowdReport {
  /** The number of orders that were sent at once. The machine's limits can make it smaller than the option `crowd`. */
  readonly orders: number
  /** The time from the opening of the sale until the last of these orders had its response. */
  readonly lastWaitMs: number
}

export interface PartitionReport {
  readonly partition: number
  /** The number of orders that got their outcome in this partition. */
  readonly orders: number
  /** The names of the nodes that owned the partition before the first order, and after the last order. */
  readonly nodeBefore: string
  readonly nodeAfter: string
}

const repeatFraction = 0.1
/** How long an order is retried while the server is unavailable. */
const retryForMs = 120_000
const requestTimeoutMs = 60_000
/** How long the orders wait for the partitions to be spread over the nodes. */
const spreadMsMax = 10_000
const bulkLines = 500
const bulkConnections = 2

export async function runFlashSale(options: FlashSaleOptions, listener: FlashSaleListener): Promise<FlashSaleResult> {
  const plan = planSale(options)
  const random = createRandom(options.seed)
  const crash = new AbortController()
  const signal = AbortSignal.any([options.signal, crash.signal])
  validateOptions(options)
  const ports = await Promise.all(Array.from({ length: options.nodes }, () => freePort()))
  const queue = await setUpQueue(options.queue, options.dataDir)
  const databases = await setUpDatabases(options.databases, options).catch(async (error: unknown) => {
    await queue.close()
    throw error
  })
  const environment = { ...databases.environment, ...(queue.url === null ? {} : { HEADRACE_QUEUE: queue.url }) }
  const { app, dataDir } = options
  const nodes = new SaleNodes(ports, options.partitions, { app, dataDir, environment, onCrash: (error) => crash.abort(error) })
  let transport: Transport | null = null
  let balancer: SaleBalancer | null = null
  try {
    const readyMs = await nodes.open()
    if (options.balancer !== undefined) balancer = await openBalancer(options.balancer, nodes, (error) => crash.abort(error))
    listener.started(nodes, plan, readyMs, databases, queue, balancer)
    const urls = balancer === null ? nodes.urls : [balancer.url]
    const openedTransport = createTransport({ urls, connections: options.connections, requestTimeoutMs })
    transport = openedTransport
    listener.stocked(await seedStockAndWallets(transport, plan, signal))

    const ownersBefore = await nodes.partitionOwners(spreadMsMax)
    const record = new OrderRecords(plan.orders)
    const statistics = new ResponseStatistics()
    const ledger = { plan, record, statistics, signal }
    const crowd = await sendCrowd(ledger, urls, options)
    listener.crowdServed(crowd)

    const remaining = plan.orders - crowd.orders
    // The kills end before the rolling restart begins, so that any failure during the restart can be attributed to the restart.
    const killedUntil = options.rollingRestart ? Math.floor(remaining / 2) : remaining
    const killer = new NodeKiller(nodes, options.kills, killedUntil, random.fork('kills'))
    const databaseKiller = new NodeKiller(roundRobin(databases.servers), options.databaseKills, killedUntil, random.fork('database kills'))
    const queueKiller = new NodeKiller(queue.server ?? roundRobin([]), options.queueKills, killedUntil, random.fork('queue kills'))
    const killers = [killer, databaseKiller, queueKiller]
    const waitForKills = (): Promise<unknown> => Promise.all(killers.map((each) => each.settled()))
    const setExcluded = async (node: NodeProcess, isExcluded: boolean): Promise<void> =>
      balancer === null
        ? openedTransport.setExcluded(node.url, isExcluded)
        : balancer.waitForState(node.name, isExcluded ? 'draining' : 'ready')
    const restart = options.rollingRestart
      ? new RollingRestart({ nodes, setExcluded, startAtCount: killedUntil, waitForKills, signal })
      : null
    listener.ordering({ nodes, statistics, killer, databaseKiller, queueKiller, restart })
    const sender = queue.sender?.(transport) ?? singleSender(transport, { command: 'order.buy' })
    const orderedAt = performance.now()
    const loadResult = await sendOrders(ledger, { sender, first: crowd.orders, killers, restart, connections: options.connections })
    await waitForKills()
    await restart?.settled()
    listener.ordered()
    signal.throwIfAborted()

    // A rolling restart slows the orders on purpose, so only the responses before it count towards the throughput.
    const times = [orderedAt, ...record.completedAt.subarray(crowd.orders).toSorted().subarray(0, killedUntil)]
    const kills = killers.flatMap((each) => each.kills)

    listener.checking()
    const target = { transport, command: 'order.buy', connections: options.connections }
    await resolvePending(target, record)
    const outcomes = await checkOutcomes(target, plan, record, random.fork('outcomes'))
    const inDoubt = await databases.countInDoubt()
    const state = await readSale(databases.read)
    const partitions = (await nodes.partitionOwners()).map(({ name }, partition) => ({
      partition,
      orders: record.positionOf.filter((position) => position % options.partitions === partition).length,
      nodeBefore: ownersBefore[partition]?.name ?? name,
      nodeAfter: name,
    }))
    const { sent, different } = loadResult.repeats
    const verdict = verifySale({ plan, record, state, outcomes, inDoubt, repeats: { sent, different }, restart })
    return {
      nodes,
      balancer,
      databases,
      plan,
      verdict,
      state,
      load: statistics.summary({ ...loadResult, commands: plan.orders, elapsedMs: crowd.lastWaitMs + loadResult.elapsedMs }),
      crowd,
      throughputBetweenKills: rateBetweenKills(times, kills),
      kills: killer.kills,
      partitions,
      restarted: restart?.restarted ?? 0,
      databaseKills: databaseKiller.kills,
      queue,
      queueKills: queueKiller.kills,
    }
  } catch (error) {
    await balancer?.close()
    await nodes.close()
    await databases.close()
    await queue.close()
    throw crash.signal.aborted ? crash.signal.reason : error
  } finally {
    await transport?.close()
  }
}

function validateOptions(options: FlashSaleOptions): void {
  if (options.databaseKills > 0 && !startsServers(options.databases))
    throw usageError(
      '--kill-databases needs a database server that the demo started.',
      'Let the demo start its own: --databases postgres,mariadb',
    )
  if (options.queueKills > 0 && !startsQueueServer(options.queue))
    throw usageError('--kill-queue needs a queue server that the demo started.', 'Let the demo start its own: --queue rabbitmq')
  if (options.partitions > 1 && !allowsPartitions(options.databases))
    throw usageError(
      'The partitions of the sale share the wallets, so they need one PostgreSQL database. They cannot use SQLite, MariaDB or several databases.',
      'Pass --databases postgres, or one URL of a PostgreSQL database.',
    )
  if (options.partitions > 1 && options.queue !== undefined)
    throw usageError('Partitions cannot be combined with a queue.', 'Remove --queue or --partitions.')
  if (options.nodes > 1 && !allowsSeveralNodes(options.databases))
    throw usageError(
      'Several nodes need a PostgreSQL database, and cannot share a SQLite file.',
      'Pass --databases postgres or --databases postgres,mariadb.',
    )
  if (options.rollingRestart && options.nodes === 1)
    throw usageError('A rolling restart needs several nodes.', 'Add --nodes, such as --nodes 3.')
}

/** The data is sent as NDJSON, through the same write path as the orders. */
async function seedStockAndWallets(transport: Transport, plan: SalePlan, signal: AbortSignal): Promise<number> {
  const startedAt = performance.now()
  await putAll(
    transport,
    signal,
    'stock.put',
    plan.items.map(({ sku, price, stock }) => ({ sku, price, remaining: stock })),
  )
  await putAll(transport, signal, 'wallet.put', plan.wallets)
  return performance.now() - startedAt
}

async function putAll(transport: Transport, signal: AbortSignal, command: string, inputs: readonly object[]): Promise<void> {
  let refused: CompletedJob | null = null
  await runLoad({
    sender: bulkSender(transport, { command }, bulkLines),
    next: (index) => JSON.stringify(inputs[index]),
    idOf: (index) => `put-${index}`,
    commandsMax: inputs.length,
    connections: bulkConnections,
    repeat: 0,
    random: createRandom(0),
    retryForMs,
    signal,
    onResponse: (completed) => {
      if (completed.response.kind !== 'committed') refused ??= completed
    },
  })
  signal.throwIfAborted()
  if (refused !== null)
    throw new CliError(
      exitCodes.failed,
      'fill-refused',
      `${command} was refused: ${(refused as CompletedJob).response.body || (refused as CompletedJob).response.code}`,
    )
}

interface Ledger {
  readonly plan: SalePlan
  readonly record: OrderRecords
  readonly statistics: ResponseStatistics
  readonly signal: AbortSignal
}

async function sendCrowd(
  { plan, record, statistics, signal }: Ledger,
  urls: readonly string[],
  options: FlashSaleOptions,
): Promise<CrowdReport> {
  const size = Math.min(options.crowd, crowdSizeMax(options.connections * urls.length, options.balancer !== undefined))
  const crowd = await gatherCrowd({ urls, size, requestTimeoutMs, signal })
  try {
    if (crowd.size === 0) return { orders: 0, lastWaitMs: 0 }
    const { elapsedMs } = await runLoad({
      sender: crowd.sender,
      next: (index) => JSON.stringify(orderInput(plan, index)),
      idOf: orderId,
      commandsMax: crowd.size,
      connections: crowd.size,
      repeat: 0,
      random: createRandom(0),
      retryForMs,
      signal,
      onResponse: (completed) => {
        record.add(completed)
        statistics.add(completed)
      },
      onRetry: (response) => statistics.addRetry(response),
    })
    signal.throwIfAborted()
    return { orders: crowd.size, lastWaitMs: elapsedMs }
  } finally {
    await crowd.close()
  }
}

interface SendOrdersOptions {
  readonly sender: Sender
  /** The index of the first order after the crowd. */
  readonly first: number
  readonly killers: readonly NodeKiller[]
  readonly restart: RollingRestart | null
  readonly connections: number
}

function sendOrders(
  { plan, record, statistics, signal }: Ledger,
  { sender, first, killers, restart, connections }: SendOrdersOptions,
): Promise<LoadResult> {
  const orders = plan.orders - first
  return runLoad({
    sender,
    next: (index) => {
      const input = JSON.stringify(orderInput(plan, first + index))
      return restart?.throttle(orders - index)?.then(() => input) ?? input
    },
    idOf: (index) => orderId(first + index),
    commandsMax: orders,
    connections,
    // The crowd repeats no orders, so these orders make up for it.
    repeat: (repeatFraction * plan.orders) / orders,
    random: createRandom(plan.seed).fork('load'),
    retryForMs,
    signal,
    onResponse: (completed) => {
      record.add({ ...completed, job: { ...completed.job, index: first + completed.job.index } })
      statistics.add(completed)
      if (completed.job.repeat) return
      for (const killer of killers) killer.onCompleted(statistics.completed - first)
      restart?.onCompleted(statistics.completed - first)
    },
    onRetry: (response) => {
      statistics.addRetry(response)
      restart?.onRetry(response)
    },
  })
}
