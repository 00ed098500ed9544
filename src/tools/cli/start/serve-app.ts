/** Implements `headrace start`, which serves an app until it is stopped. */
import cluster from 'node:cluster'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { FastifyBaseLogger } from 'fastify'
import { environmentName, limitTable } from '../../../app/options.ts'
import { redactUrl } from '../../../connections/url.ts'
import { resolveServerOptions } from '../../../edge/options.ts'
import { serverTable } from '../../../app/http-limits.ts'
import { ChildSupervisor } from '../../../process/child-supervisor.ts'
import { NodeProcesses } from '../../../process/node-processes.ts'
import type { HeadraceError } from '../../../std/errors/errors.ts'
import { formatDuration, formatZonedTime, pluralize } from '../../../std/text/format.ts'
import { aborted, withAbort, withTimeout } from '../../../std/async/timeout.ts'
import type { EdgeLaunchConfig } from './edge-main.ts'
import { consoleCommand, reachableUrl } from '../console/sign-in-link.ts'
import { listenForShutdown } from '../shell/shutdown-signals.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { pickLimits } from '../shell/flags.ts'
import { type InputSchemas, curlExamples } from './curl-examples.ts'
import { packageRoot, version } from '../../../process/package-info.ts'
import { checkServerFlags, createLogger, type ServerFlags } from './server-flags.ts'
import { printProblem, formatTable, type Terminal } from '../shell/terminal.ts'
import { watchInfo } from '../watch/watched-process.ts'

export interface StartOptions extends ServerFlags {
  readonly data?: string
  /** The URL of the queue that commands pass through, or 'none' to use no queue. */
  readonly queue?: string
  readonly edges?: number
  readonly watch?: boolean
}

interface Listener {
  readonly url: string
  readonly operationsUrl?: string | undefined
  close(): Promise<void>
}

export async function serveApp(terminal: Terminal, options: StartOptions, file: string): Promise<number> {
  checkServerFlags(options)
  const shutdown = listenForShutdown()
  const { data, queue, edges = 1 } = options
  const limits = pickLimits(options, limitTable)
  // Pass the limits as environment variables. The node's child processes read them when they load the app.
  for (const [name, value] of Object.entries(limits)) process.env[environmentName(name)] = String(value)
  const log = await createLogger(options)
  const node = new NodeProcesses({
    file,
    limits,
    ...(data === undefined ? {} : { dataDir: data }),
    ...(queue === undefined || queue === '' ? {} : { queue }),
    log,
  })
  const failure = Promise.withResolvers<HeadraceError>()
  node.failure.then(failure.resolve, failure.reject)
  // Startup may wait a long time for a file or a database, so a shutdown signal must be able to interrupt it.
  const opening: Promise<Listener> = edges === 1 ? openEdge(node, options, log) : openEdges(node, options, edges, log, failure.resolve)
  const opened = await withAbort(opening, shutdown.graceful)
  const listener = opened === aborted ? { close: () => node.stop() } : opened
  if (opened !== aborted)
    await withAbort(
      announce(terminal, node, opened, queue === undefined || queue === 'none' ? null : redactUrl(queue), log),
      shutdown.graceful,
    )

  const reason = await withAbort(failure.promise, shutdown.graceful, () => String(shutdown.graceful.reason))
  terminal.printJson({ event: 'stopping', reason: typeof reason === 'string' ? reason : reason.message })
  if (typeof reason !== 'string') printProblem(terminal, 'error', reason.message)
  else if (watchInfo === null && !terminal.json)
    terminal.note(terminal.style('dim', `${reason}: finishing the work in flight; a second signal stops immediately`))
  const stopped = (await withAbort(listener.close(), shutdown.immediate)) !== aborted
  terminal.printJson({ event: 'stopped', graceful: stopped && node.stopDeadline.isGraceful })
  if (typeof reason !== 'string') return exitCodes.failed
  return stopped ? exitCodes.ok : exitCodes.interrupted
}

/**
 * Starts a single edge in this process. The server is imported lazily, so that the owner starts while the server's code
 * loads.
 */
async function openEdge(node: NodeProcesses, flags: ServerFlags, log: FastifyBaseLogger): Promise<Listener> {
  const { serveEdge } = await import('./edge-server.ts')
  return serveEdge(node, flags, log)
}

/**
 * Starts several edges on one port. The edges are `node:cluster` workers that accept connections directly from a shared
 * socket (`SCHED_NONE`), so no request passes through another process. Calls `onAllFailed` when the last remaining edge
 * cannot be restarted.
 */
async function openEdges(
  node: NodeProcesses,
  { json, host, port, logLevel, adminToken, ...rest }: StartOptions,
  edges: number,
  log: FastifyBaseLogger,
  onAllFailed: (error: HeadraceError) => void,
): Promise<Listener> {
  await node.start()
  cluster.schedulingPolicy = cluster.SCHED_NONE
  cluster.setupPrimary({ exec: join(packageRoot(), 'dist/bundle/tools/cli/edge-main.js'), args: [] })
  const flags = { json, host, port, logLevel, adminToken, ...rest } as ServerFlags
  const { host: resolvedHost, drainDelayMs } = resolveServerOptions(
    { ...pickLimits(flags, { drainDelayMs: serverTable.drainDelayMs }), ...(host === undefined ? {} : { host }) },
    process.env,
  )
  const { stopDeadline } = node
  let remainingEdges = edges
  let hasServed = false
  const children = Array.from(
    { length: edges },
    (_, index) =>
      new ChildSupervisor<EdgeLaunchConfig>({
        name: `edge ${index + 1}`,
        fork: () => cluster.fork().process,
        heartbeatFiles: [],
        stopDeadline,
        log,
        launchConfig: () => ({ paths: node.paths, flags, edges }),
        onFailure: (error) => {
          // A failure during the first start is thrown to the caller, so it is not logged here.
          if (hasServed) log.error({}, `Edge ${index + 1} cannot be restarted and stays down: ${error.message}`)
          remainingEdges -= 1
          if (remainingEdges === 0) onAllFailed(error)
        },
      }),
  )
  const close = async (): Promise<void> => {
    stopDeadline.begin(drainDelayMs)
    const edgesStopped = Promise.all(children.map((child) => child.stop(stopDeadline.msUntil('end'))))
    await withTimeout(edgesStopped, stopDeadline.msUntil('requests'))
    await Promise.all([node.stop(), edgesStopped])
  }
  try {
    const [{ url = '', operationsUrl } = {}] = await Promise.all(children.map(({ ready }) => ready))
    hasServed = true
    const advertisedUrl = resolvedHost === '0.0.0.0' || resolvedHost === '::' ? url.replace(/\/\/.*:/, '//0.0.0.0:') : url
    if (operationsUrl === undefined) node.listens(advertisedUrl)
    else node.listens(advertisedUrl, operationsUrl, true)
    return { url, operationsUrl, close }
  } catch (error) {
    await close()
    throw error
  }
}

async function announce(
  terminal: Terminal,
  { link }: NodeProcesses,
  { url, operationsUrl }: Listener,
  queue: string | null,
  log: FastifyBaseLogger,
): Promise<void> {
  const description = await link.describe()
  const { name, commands, queries, dataDir, recovered, room: capacitySummary, layout, connections = [], schedules = [] } = description
  // `performance.now()` counts from the start of the process, so its value is the startup time.
  const readyMs = performance.now()
  const consoleUrl = `${reachableUrl(operationsUrl ?? url)}/console/`
  terminal.printJson({
    event: 'ready',
    app: name,
    url,
    operationsUrl,
    consoleUrl,
    pid: process.pid,
    dataDir,
    ...(queue === null ? {} : { queue }),
    ...(layout === undefined ? {} : { partitions: layout.count }),
    ...(connections.length === 0 ? {} : { connections }),
    commands,
    queries,
    recovered,
    readyMs: Math.round(readyMs),
    version,
  })
  if (terminal.json) return
  const dim = (text: string): string => terminal.style('dim', text)
  if (watchInfo?.again === true) {
    const operators = operationsUrl === undefined ? '' : `, operators at ${terminal.style('cyan', operationsUrl)}`
    return terminal.print(`${terminal.style('bold', name)} is ready again at ${terminal.style('cyan', url)}${operators}`)
  }
  terminal.print(
    `${terminal.style('bold', name)} is ready ${dim(`after ${formatDuration(readyMs)}; Headrace ${version}, Node ${process.version.slice(1)}, process ${process.pid}`)}`,
  )
  terminal.print()
  const rows = [
    ['listening', terminal.style('cyan', url)],
    ...(operationsUrl === undefined ? [] : [['operators', terminal.style('cyan', operationsUrl)]]),
    ['console', terminal.style('cyan', consoleUrl)],
    // The data directory does not exist if home is a PostgreSQL database.
    ...(existsSync(dataDir) ? [['data', dataDir]] : []),
    ...(queue === null ? [] : [['queue', queue]]),
    ...(layout === undefined ? [] : [['partitions', `${layout.count} ${dim('(their owners and their load: headrace nodes)')}`]]),
    ...connections.map(({ database, max, shards }, index) => [
      index === 0 ? 'connections' : '',
      `at most ${max} to ${shards === undefined ? '' : `each of the ${shards} shards of `}'${database}'`,
    ]),
    ...(recovered.waiting + recovered.redone > 0
      ? [['recovered', `${pluralize(recovered.waiting, 'waiting command')}, ${pluralize(recovered.redone, 'batch', 'batches')} finished`]]
      : []),
    ['commands', commands.join(', ')],
    ['queries', queries.join(', ') || '–'],
    ...schedules.map(({ name, nextAt, timezone }, index) => [
      index === 0 ? 'schedules' : '',
      `${name} ${dim(nextAt === null ? 'has no next time' : `next on ${formatZonedTime(nextAt, timezone)}`)}`,
    ]),
  ]
  for (const line of formatTable(rows.map(([label = '', value = '']) => [dim(label), value]))) terminal.print(line)
  terminal.print()
  // At log levels more verbose than 'warn', the capacity summary has already been logged.
  if (capacitySummary !== undefined && log.level === 'warn') {
    terminal.print(dim(capacitySummary))
    terminal.print()
  }
  // A client's first command may have crashed the owner, which would then be restarting. That must not stop the node.
  const openapi = await link.operations.openapi('').catch(() => null)
  if (openapi !== null) {
    terminal.print('Try:')
    terminal.print(`  ${consoleCommand(operationsUrl ?? url)}`)
    for (const line of curlExamples(description, JSON.parse(openapi) as InputSchemas, url, operationsUrl)) terminal.print(`  ${line}`)
    terminal.print()
  }
  terminal.print(dim(watchInfo === null ? 'Ctrl-C stops it.' : 'The app restarts when its files change. Ctrl-C stops it.'))
}
