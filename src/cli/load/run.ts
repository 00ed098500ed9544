/** Runs a load and shows it: what `headrace load` does. */
import { randomBytes } from 'node:crypto'
import { type OldLoadFlags, withoutOldLoadFlags } from '../../deprecated/cli/load.ts'
import { formatCount, formatDuration, pluralize } from '../../std/text/format.ts'
import { createRandom, type Random } from '../../std/random.ts'
import { interruption } from '../shell/shutdown-signals.ts'
import { CliError, exitCodes } from '../shell/exit-codes.ts'
import type { HeaderFields } from '../shell/flags.ts'
import { showProgress } from '../shell/progress.ts'
import { refuseTenant } from '../shell/node-requests.ts'
import type { Terminal } from '../shell/terminal.ts'
import { cacheFigures } from './cache-statistics.ts'
import { type LoadEnd, runLoad } from './load-generator.ts'
import { expressionInputs, type InputFlags, inputsOf, type NextInput } from './inputs.ts'
import { NodeWatch, type Observation } from './metrics-poller.ts'
import { type NodesFigures, NodesWatch } from './node-distribution.ts'
import { type DescribedQuery, probe } from './preflight.ts'
import { queueFigures } from './backlog-statistics.ts'
import { Reads } from './query-inputs.ts'
import { printReads, printSummary } from './report.ts'
import { printCache, printNodes, printQueue } from './report-node.ts'
import { bulkSender, mixedSender, querySender, type Sender, singleSender } from './sender.ts'
import { isClean, isReadClean, Tally } from './response-statistics.ts'
import { createTransport, type Transport } from './transport.ts'

export interface LoadFlags extends InputFlags, OldLoadFlags {
  /** One, or one for each node. */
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
  /** How long a command without an answer is sent again, in milliseconds. */
  readonly retryFor: number
  /** Longest wait for an answer, in milliseconds. */
  readonly timeout: number
}

const defaultRequests = 10_000
const defaultBulk = 500

/** What is sent, and in what order: so many queries after each command, or one of the two alone. */
interface Mix {
  readonly command: string | null
  readonly query: string | null
  /** Queries for each command; 0 without a query. */
  readonly perCommand: number
}

/** Resolves with the exit code. */
export async function load(terminal: Terminal, flags: LoadFlags, command: string | null): Promise<number> {
  refuseTenant(flags.tenant)
  const options = withoutOldLoadFlags(flags)
  const mix = mixOf(options, command)
  const seed = options.seed ?? randomBytes(4).readUInt32BE()
  const random = createRandom(seed)
  const inputs = command === null ? null : await inputsOf(options, random.fork('inputs'))
  const parameters = mix.query === null ? null : await parametersOf(options, mix, random.fork('queries'))
  const prefix = options.idPrefix ?? randomBytes(6).toString('base64url')
  const bulk = options.bulk === true ? defaultBulk : options.bulk
  const requests = options.requests ?? (options.duration === undefined && options.from === undefined ? defaultRequests : undefined)
  const each = command === null ? 1 : 1 + mix.perCommand

  const connect = (urls: readonly string[], connections: number): Transport =>
    createTransport({
      urls,
      connections,
      requestTimeoutMs: options.timeout,
      ...(options.header === undefined ? {} : { headers: options.header }),
    })
  // Looks at the node do not wait behind its load.
  const [transport, ...sides] = [connect(options.url, options.connections), ...options.url.map((url) => connect([url], 1))]
  let watch: NodeWatch | null = null
  const interrupt = interruption()
  try {
    const [described = null] = await Promise.all(
      sides.map((side, index) => probe(side, options.url[index] as string, { command, query: mix.query })),
    )
    const reads = described === null || parameters === null ? null : new Reads(described, parameters)
    // One is drawn on trial: what every query lacks is known before anything is sent.
    if (described !== null && options.from === undefined && options.generator === undefined)
      await new Reads(described, await parametersOf(options, mix, random.fork('trial'))).next(0)
    terminal.note(`${terminal.style('bold', named(mix))} at ${options.url.join(', ')}`)
    terminal.note(`  ${saidOf(options, bulk, mix)}, seed ${seed}`)
    const [tally, readTally] = [new Tally(), new Tally()]
    const startedAt = performance.now()
    const elapsed = (): string =>
      options.duration === undefined ? '' : `${formatDuration(performance.now() - startedAt)} of ${formatDuration(options.duration)}`
    // What one of several nodes tells of itself says nothing of the others.
    watch = sides.length === 1 ? await NodeWatch.begin(sides[0] as Transport) : null
    const nodesWatch = await NodesWatch.begin({ url: options.url[0] as string, adminToken: process.env['HEADRACE_ADMIN_TOKEN'] })
    const progress = showProgress(terminal, 'sent', requests === undefined ? null : requests * each, () => ({
      done: tally.answered + readTally.answered,
      p99Ms: (command === null ? readTally : tally).percentile(99),
      remark: [elapsed(), tally.retries > 0 ? `${formatCount(tally.retries)} resent` : ''].filter((part) => part !== '').join('  '),
    }))
    const isQuery = (index: number): boolean => command === null || index % each !== 0
    const end = await runLoad({
      sender: senderOf(transport, mix, bulk),
      next: nextOf(inputs, reads, each, isQuery),
      idOf: (index) => `${prefix}-${Math.floor(index / each)}`,
      kindOf: (index) => (isQuery(index) ? 'query' : 'command'),
      commandsMax: requests === undefined ? undefined : requests * each,
      durationMs: options.duration,
      connections: options.connections,
      rate: options.rate === undefined ? undefined : options.rate * each,
      repeat: options.repeat,
      random,
      retryForMs: options.retryFor,
      signal: interrupt,
      onAnswer: (answered) => (answered.job.kind === 'query' ? readTally : tally).add(answered),
      onRetry: (answer, { kind }) => (kind === 'query' ? readTally : tally).retry(answer),
    }).finally(() => progress.stop())
    const observation = (await watch?.end()) ?? null
    const keys = reads?.drawn?.map((key) => key.reads + key.writes) ?? null
    const nodes = await nodesWatch.end({ connections: options.connections, keys })
    const ok = conclude(terminal, options, { mix, seed, bulk, end, tally, readTally, reads, described, observation, nodes })
    if (interrupt.aborted) return exitCodes.interrupted
    return ok ? exitCodes.ok : exitCodes.failed
  } finally {
    watch?.stop()
    await Promise.all([transport, ...sides].map((each) => each.close()))
  }
}

interface Ended {
  readonly mix: Mix
  readonly seed: number
  readonly bulk: number | undefined
  readonly end: LoadEnd
  readonly tally: Tally
  readonly readTally: Tally
  readonly reads: Reads | null
  readonly described: DescribedQuery | null
  /** Null when the node tells nothing of itself. */
  readonly observation: Observation | null
  readonly nodes: NodesFigures | null
}

/** Shows what became of a run; true when it was clean. */
function conclude(terminal: Terminal, options: LoadFlags, ended: Ended): boolean {
  const { mix, end, reads, observation, nodes } = ended
  const { command, query } = mix
  const summary = ended.tally.summary(end)
  const readSummary = query === null ? null : ended.readTally.readSummary(query, end)
  const sentPerSecond = (end.commands * 1_000) / end.elapsedMs
  const queue = observation === null || command === null ? null : queueFigures(observation, { rate: options.rate ?? null, sentPerSecond })
  const answered = ended.readTally.count('committed')
  const cache =
    reads === null ? null : cacheFigures(observation, { reads: answered, drawn: reads.drawn, ttlMs: ended.described?.ttlMs ?? null })
  const ok = isClean(summary) && (readSummary === null || isReadClean(readSummary))
  terminal.document({
    ok,
    command,
    query,
    queriesPerCommand: mix.perCommand,
    url: options.url[0],
    urls: options.url,
    loop: options.rate === undefined ? 'closed' : 'open',
    connections: options.connections,
    rate: options.rate ?? null,
    bulk: ended.bulk ?? null,
    seed: ended.seed,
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

function mixOf({ query, queryInput, queriesPerCommand, bulk }: LoadFlags, command: string | null): Mix {
  const usage = (message: string, hint: string): CliError => new CliError(exitCodes.usage, 'usage', message, hint)
  if (command === null && query === undefined)
    throw usage('No command or query was specified.', 'Specify a command, such as order.buy, or --query stock.left.')
  if (query === undefined && (queryInput ?? queriesPerCommand) !== undefined)
    throw usage('--query-input and --queries-per-command need a query.', 'Specify one, such as --query stock.left.')
  if (query !== undefined && bulk !== undefined)
    throw usage('--bulk and --query cannot be combined.', 'Queries are sent one at a time. Run two loads in parallel.')
  if (command === null && queriesPerCommand !== undefined)
    throw usage('--queries-per-command needs a command.', 'Specify one, such as order.buy.')
  return { command, query: query ?? null, perCommand: query === undefined || command === null ? 0 : (queriesPerCommand ?? 1) }
}

/** The parameters of queries come from an expression of their own, or from where the inputs come from, drawn anew. */
async function parametersOf(options: LoadFlags, { command }: Mix, random: Random): Promise<NextInput> {
  if (options.queryInput !== undefined) return expressionInputs('--query-input', options.queryInput, random)
  if (command !== null && options.from !== undefined)
    throw new CliError(exitCodes.usage, 'usage', '--from supplies inputs for the commands only, not for the queries.', 'Add --query-input.')
  return inputsOf(options, random)
}

function senderOf(transport: Transport, { command, query }: Mix, bulk: number | undefined): Sender {
  const queries = query === null ? null : querySender(transport, query)
  if (command === null) return queries as Sender
  const commands = bulk === undefined ? singleSender(transport, { command }) : bulkSender(transport, { command }, bulk)
  return queries === null ? commands : mixedSender(commands, queries)
}

/** What stands at each place of the mix; commands and queries are counted apart. */
function nextOf(inputs: NextInput | null, reads: Reads | null, each: number, isQuery: (index: number) => boolean): NextInput {
  if (inputs === null) return (index) => reads?.next(index) ?? null
  if (reads === null) return inputs
  const noted = (text: string | null): string | null => {
    if (text !== null) reads.wrote(text)
    return text
  }
  return (index) => {
    const command = Math.floor(index / each)
    if (isQuery(index)) return reads.next(index - command - 1)
    const input = inputs(command)
    return input instanceof Promise ? input.then(noted) : noted(input)
  }
}

function named({ command, query, perCommand }: Mix): string {
  if (command === null) return query ?? ''
  return query === null ? command : `${command} and ${formatCount(perCommand)} × ${query}`
}

function saidOf({ rate, connections, duration: length, repeat }: LoadFlags, bulk: number | undefined, { command }: Mix): string {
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
