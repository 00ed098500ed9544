/** Implements `headrace load`: generates the load and prints the results. */
import { randomBytes } from 'node:crypto'
import { formatCount, formatDuration, pluralize } from '../../../std/text/format.ts'
import { createRandom, type Random } from '../../../std/random.ts'
import { interruption } from '../shell/shutdown-signals.ts'
import { exitCodes, usageError } from '../shell/exit-codes.ts'
import type { HeaderFields } from '../shell/flags.ts'
import { showProgress } from '../shell/progress.ts'
import type { Terminal } from '../shell/terminal.ts'
import { cacheStatistics } from './cache-statistics.ts'
import { type LoadResult, runLoad } from './load-generator.ts'
import { expressionInputs, type InputFlags, openInputs, type NextInput } from './inputs.ts'
import { MetricsPoller, type Observation } from './metrics-poller.ts'
import { type NodeDistribution, NodeDistributionMonitor } from './node-distribution-monitor.ts'
import { type QueryDescription, runPreflight } from './preflight.ts'
import { backlogStatistics } from './backlog-statistics.ts'
import { QueryInputs } from './query-inputs.ts'
import { printReads, printSummary } from './report.ts'
import { printCache, printNodes, printQueue } from './report-node-metrics.ts'
import { bulkSender, mixedSender, querySender, type Sender, singleSender } from './request-senders.ts'
import { isClean, isReadClean, ResponseStatistics } from './response-statistics.ts'
import { createTransport, type Transport } from './transport.ts'

export interface LoadFlags extends InputFlags {
  /** A single URL, or one URL for each node. */
  readonly url: readonly string[]
  readonly header?: HeaderFields
  readonly query?: string
  readonly queryInput?: string
  readonly queriesPerCommand?: number
  readonly requests?: number
  readonly duration?: number
  readonly connections: number
  readonly rate?: number
  readonly repeat: number
  readonly bulk?: number | true
  readonly seed?: number
  readonly idPrefix?: string
  /** How long a command that gets no response is retried, in milliseconds. */
  readonly retryFor: number
  /** The maximum time to wait for a response, in milliseconds. */
  readonly timeout: number
}

const defaultRequests = 10_000
const defaultBulk = 500

/** The requests that a load test sends: only commands, only queries, or a fixed number of queries after each command. */
interface RequestMix {
  readonly command: string | null
  readonly query: string | null
  /** The number of queries after each command. It is 0 unless the load run sends both commands and queries. */
  readonly perCommand: number
}

export async function load(terminal: Terminal, options: LoadFlags, command: string | null): Promise<number> {
  const mix = parseMix(options, command)
  const seed = options.seed ?? randomBytes(4).readUInt32BE()
  const random = createRandom(seed)
  const inputs = command === null ? null : await openInputs(options, random.fork('inputs'))
  const parameters = mix.query === null ? null : await openQueryInputs(options, mix, random.fork('queries'))
  const prefix = options.idPrefix ?? randomBytes(6).toString('base64url')
  const bulk = options.bulk === true ? defaultBulk : options.bulk
  const requests = options.requests ?? (options.duration === undefined && options.from === undefined ? defaultRequests : undefined)
  const cycleLength = command === null ? 1 : 1 + mix.perCommand

  const connect = (urls: readonly string[], connections: number): Transport =>
    createTransport({
      urls,
      connections,
      requestTimeoutMs: options.timeout,
      ...(options.header === undefined ? {} : { headers: options.header }),
    })
  // Probes and metrics requests use separate connections, so that they do not queue behind the generated load.
  const [transport, ...probeTransports] = [connect(options.url, options.connections), ...options.url.map((url) => connect([url], 1))]
  let poller: MetricsPoller | null = null
  const interrupt = interruption()
  try {
    const [queryDescription = null] = await Promise.all(
      probeTransports.map((probeTransport, index) =>
        runPreflight(probeTransport, options.url[index] as string, { command, query: mix.query }),
      ),
    )
    const reads = queryDescription === null || parameters === null ? null : new QueryInputs(queryDescription, parameters)
    // Generate one trial query, so that a parameter that is missing from every input is reported before any load is sent.
    if (queryDescription !== null && options.from === undefined && options.generator === undefined)
      await new QueryInputs(queryDescription, await openQueryInputs(options, mix, random.fork('trial'))).next(0)
    terminal.note(`${terminal.style('bold', formatMix(mix))} at ${options.url.join(', ')}`)
    terminal.note(`  ${formatSettings(options, bulk, mix)}, seed ${seed}`)
    const [commandStatistics, queryStatistics] = [new ResponseStatistics(), new ResponseStatistics()]
    const startedAt = performance.now()
    const elapsed = (): string =>
      options.duration === undefined ? '' : `${formatDuration(performance.now() - startedAt)} of ${formatDuration(options.duration)}`
    // Poll the metrics only if there is a single node. One node's metrics do not describe the other nodes.
    poller = probeTransports.length === 1 ? await MetricsPoller.start(probeTransports[0] as Transport) : null
    const distributionMonitor = await NodeDistributionMonitor.start({
      url: options.url[0] as string,
      adminToken: process.env['HEADRACE_ADMIN_TOKEN'],
    })
    const progress = showProgress(terminal, 'sent', requests === undefined ? null : requests * cycleLength, () => ({
      done: commandStatistics.completed + queryStatistics.completed,
      p99Ms: (command === null ? queryStatistics : commandStatistics).percentile(99),
      remark: [elapsed(), commandStatistics.retries > 0 ? `${formatCount(commandStatistics.retries)} resent` : '']
        .filter((part) => part !== '')
        .join('  '),
    }))
    const isQuery = (index: number): boolean => command === null || index % cycleLength !== 0
    const result = await runLoad({
      sender: createSender(transport, mix, bulk),
      next: interleaveInputs(inputs, reads, cycleLength, isQuery),
      idOf: (index) => `${prefix}-${Math.floor(index / cycleLength)}`,
      kindOf: (index) => (isQuery(index) ? 'query' : 'command'),
      commandsMax: requests === undefined ? undefined : requests * cycleLength,
      durationMs: options.duration,
      connections: options.connections,
      rate: options.rate === undefined ? undefined : options.rate * cycleLength,
      repeat: options.repeat,
      random,
      retryForMs: options.retryFor,
      signal: interrupt,
      onResponse: (completed) => (completed.job.kind === 'query' ? queryStatistics : commandStatistics).add(completed),
      onRetry: (response, { kind }) => (kind === 'query' ? queryStatistics : commandStatistics).addRetry(response),
    }).finally(() => progress.stop())
    const observation = (await poller?.finish()) ?? null
    const keys = reads?.keyCounts?.map((key) => key.reads + key.writes) ?? null
    const nodes = await distributionMonitor.finish({ connections: options.connections, keys })
    const ok = printResults(terminal, options, {
      mix,
      seed,
      bulk,
      result,
      commandStatistics,
      queryStatistics,
      reads,
      queryDescription,
      observation,
      nodes,
    })
    if (interrupt.aborted) return exitCodes.interrupted
    return ok ? exitCodes.ok : exitCodes.failed
  } finally {
    poller?.stop()
    await Promise.all([transport, ...probeTransports].map((each) => each.close()))
  }
}

interface FinishedRun {
  readonly mix: RequestMix
  readonly seed: number
  readonly bulk: number | undefined
  readonly result: LoadResult
  readonly commandStatistics: ResponseStatistics
  readonly queryStatistics: ResponseStatistics
  readonly reads: QueryInputs | null
  readonly queryDescription: QueryDescription | null
  /** Null if no metrics are available. */
  readonly observation: Observation | null
  readonly nodes: NodeDistribution | null
}

/** Returns true if the test had no errors. */
function printResults(terminal: Terminal, options: LoadFlags, run: FinishedRun): boolean {
  const { mix, result, reads, observation, nodes } = run
  const { command, query } = mix
  const summary = run.commandStatistics.summary(result)
  const readSummary = query === null ? null : run.queryStatistics.readSummary(query, result)
  const sentPerSecond = (result.commands * 1_000) / result.elapsedMs
  const queue =
    observation === null || command === null ? null : backlogStatistics(observation, { rate: options.rate ?? null, sentPerSecond })
  const succeeded = run.queryStatistics.count('committed')
  const cache =
    reads === null
      ? null
      : cacheStatistics(observation, { reads: succeeded, keyCounts: reads.keyCounts, ttlMs: run.queryDescription?.ttlMs ?? null })
  const ok = isClean(summary) && (readSummary === null || isReadClean(readSummary))
  terminal.printJson({
    ok,
    command,
    query,
    queriesPerCommand: mix.perCommand,
    url: options.url[0],
    urls: options.url,
    loop: options.rate === undefined ? 'closed' : 'open',
    connections: options.connections,
    rate: options.rate ?? null,
    bulk: run.bulk ?? null,
    seed: run.seed,
    ...summary,
    reads: readSummary,
    queue,
    cache,
    nodes,
  })
  if (command !== null) printSummary(terminal, summary)
  if (readSummary !== null) printReads(terminal, readSummary)
  if (queue !== null) printQueue(terminal, queue, options.rate === undefined)
  if (cache !== null) printCache(terminal, cache, observation?.last.cache ?? null)
  if (nodes !== null) printNodes(terminal, nodes)
  if (observation === null && command !== null) {
    terminal.print()
    terminal.print(
      options.url.length === 1
        ? `  ${options.url.join()}/metrics reports nothing, so only the responses are shown.`
        : '  With several nodes, only their responses are shown.',
    )
  }
  return ok
}

function parseMix({ query, queryInput, queriesPerCommand, bulk }: LoadFlags, command: string | null): RequestMix {
  if (command === null && query === undefined)
    throw usageError('No command or query was specified.', 'Specify a command, such as order.buy, or --query stock.left.')
  if (query === undefined && (queryInput ?? queriesPerCommand) !== undefined)
    throw usageError('--query-input and --queries-per-command need a query.', 'Specify one, such as --query stock.left.')
  if (query !== undefined && bulk !== undefined)
    throw usageError('--bulk and --query cannot be combined.', 'Queries are sent one at a time. Run two loads in parallel.')
  if (command === null && queriesPerCommand !== undefined)
    throw usageError('--queries-per-command needs a command.', 'Specify one, such as order.buy.')
  return { command, query: query ?? null, perCommand: query === undefined || command === null ? 0 : (queriesPerCommand ?? 1) }
}

/** Without `--query-input`, the source of the command inputs is opened again, and generates new values. */
async function openQueryInputs(options: LoadFlags, { command }: RequestMix, random: Random): Promise<NextInput> {
  if (options.queryInput !== undefined) return expressionInputs('--query-input', options.queryInput, random)
  if (command !== null && options.from !== undefined)
    throw usageError('--from supplies inputs for the commands only, not for the queries.', 'Add --query-input.')
  return openInputs(options, random)
}

function createSender(transport: Transport, { command, query }: RequestMix, bulk: number | undefined): Sender {
  const queries = query === null ? null : querySender(transport, query)
  if (command === null) return queries as Sender
  const commands = bulk === undefined ? singleSender(transport, { command }) : bulkSender(transport, { command }, bulk)
  return queries === null ? commands : mixedSender(commands, queries)
}

/** Each of the two sources is called with its own consecutive indexes. */
function interleaveInputs(
  inputs: NextInput | null,
  reads: QueryInputs | null,
  cycleLength: number,
  isQuery: (index: number) => boolean,
): NextInput {
  if (inputs === null) return (index) => reads?.next(index) ?? null
  if (reads === null) return inputs
  const recordWrite = (text: string | null): string | null => {
    if (text !== null) reads.recordWrite(text)
    return text
  }
  return (index) => {
    const command = Math.floor(index / cycleLength)
    if (isQuery(index)) return reads.next(index - command - 1)
    const input = inputs(command)
    return input instanceof Promise ? input.then(recordWrite) : recordWrite(input)
  }
}

function formatMix({ command, query, perCommand }: RequestMix): string {
  if (command === null) return query ?? ''
  return query === null ? command : `${command} and ${formatCount(perCommand)} × ${query}`
}

function formatSettings(
  { rate, connections, duration: length, repeat }: LoadFlags,
  bulk: number | undefined,
  { command }: RequestMix,
): string {
  return [
    rate === undefined
      ? `closed loop, ${pluralize(connections, 'connection')}`
      : `open loop, ${pluralize(Math.round(rate), command === null ? 'query' : 'command', command === null ? 'queries' : 'commands')} a second over at most ${pluralize(connections, 'connection')}`,
    bulk === undefined ? '' : `${pluralize(bulk, 'command')} in a request`,
    length === undefined ? '' : `for ${formatDuration(length)}`,
    repeat === 0 ? '' : `${Math.round(repeat * 100)} % sent twice`,
  ]
    .filter((part) => part !== '')
    .join(', ')
}
