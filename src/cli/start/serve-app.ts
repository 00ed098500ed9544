/** Serves an app until it is told to stop: what `headrace start` does. */
import cluster from 'node:cluster'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import type { FastifyBaseLogger } from 'fastify'
import { environmentName, limitTable } from '../../app/options.ts'
import { shownUrl } from '../../connections/url.ts'
import { withoutOldFlags } from '../../deprecated/cli/flags.ts'
import { resolveServerOptions, serverTable } from '../../edge/options.ts'
import { Child } from '../../process/child-supervisor.ts'
import { Node } from '../../process/node-processes.ts'
import { deferred } from '../../std/async/deferred.ts'
import type { HeadraceError } from '../../std/errors/errors.ts'
import { formatDuration, pluralize } from '../../std/text/format.ts'
import { aborted, unless } from '../../std/async/timeout.ts'
import type { EdgeOrder } from './edge-main.ts'
import { endOfLife } from '../shell/shutdown-signals.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import { givenLimits } from '../shell/flags.ts'
import { type InputSchemas, invitation } from './curl-examples.ts'
import { packageRoot, version } from '../../process/package.ts'
import { checkServerFlags, logOf, type ServerFlags } from './server-flags.ts'
import { noteTrouble, table, type Terminal } from '../shell/terminal.ts'
import { watched } from '../watch/watched-process.ts'

export interface StartOptions extends ServerFlags {
  readonly data?: string
  /** Url of the queue that commands go through, or 'none'. */
  readonly queue?: string
  readonly edges?: number
  readonly watch?: boolean
}

/** What callers reach, and the way to close it. */
interface Door {
  readonly url: string
  readonly operationsUrl?: string | undefined
  close(): Promise<void>
}

/** Resolves with the exit code, when the node has stopped. */
export async function start(terminal: Terminal, flags: StartOptions, file: string): Promise<number> {
  const options = withoutOldFlags(flags, process.env)
  checkServerFlags(options)
  const end = endOfLife()
  const { data, queue, edges = 1 } = options
  const limits = givenLimits(options, limitTable)
  // The processes of the node read them when the app is defined there.
  for (const [name, value] of Object.entries(limits)) process.env[environmentName(name)] = String(value)
  const log = await logOf(options)
  const node = new Node({
    file,
    limits,
    ...(data === undefined ? {} : { dataDir: data }),
    ...(queue === undefined || queue === '' ? {} : { queue }),
    log,
  })
  const failure = deferred<HeadraceError>()
  node.failure.then(failure.resolve, failure.reject)
  // A start may wait for long, for its file or its database: it is ended by a signal, too.
  const opening: Promise<Door> = edges === 1 ? openEdge(node, options, log) : openEdges(node, options, edges, log, failure.resolve)
  const opened = await unless(opening, end.first)
  const door = opened === aborted ? { close: () => node.stop() } : opened
  if (opened !== aborted)
    await unless(announce(terminal, node, opened, queue === undefined || queue === 'none' ? null : shownUrl(queue), log), end.first)

  const reason = await unless(failure.promise, end.first, () => String(end.first.reason))
  terminal.document({ event: 'stopping', reason: typeof reason === 'string' ? reason : reason.message })
  if (typeof reason !== 'string') noteTrouble(terminal, 'error', reason.message)
  else if (watched === null)
    terminal.note(terminal.style('dim', `${reason}: finishing the work in flight; a second signal stops immediately`))
  const stopped = (await unless(door.close(), end.second)) !== aborted
  terminal.document({ event: 'stopped', graceful: stopped })
  if (typeof reason !== 'string') return exitCodes.failed
  return stopped ? exitCodes.ok : exitCodes.interrupted
}

/** The only edge, in this process. The server is loaded here so that the owner starts in the meantime. */
async function openEdge(node: Node, flags: ServerFlags, log: FastifyBaseLogger): Promise<Door> {
  const { serveEdge } = await import('./edge-server.ts')
  return serveEdge(node, flags, log)
}

/**
 * Several edges on one port: processes of `node:cluster` that accept from one
 * socket (`SCHED_NONE`), so that no request passes through another process.
 * `failed` hears when the last of them cannot be started anew.
 */
async function openEdges(
  node: Node,
  { json, host, port, logLevel, adminToken, ...rest }: StartOptions,
  edges: number,
  log: FastifyBaseLogger,
  failed: (error: HeadraceError) => void,
): Promise<Door> {
  await node.start()
  cluster.schedulingPolicy = cluster.SCHED_NONE
  cluster.setupPrimary({ exec: join(packageRoot, 'dist/bundle/cli/edge-main.js'), args: [] })
  const flags = { json, host, port, logLevel, adminToken, ...rest } as ServerFlags
  const { host: given, drainDelayMs } = resolveServerOptions(
    { ...givenLimits(flags, { drainDelayMs: serverTable.drainDelayMs }), ...(host === undefined ? {} : { host }) },
    process.env,
  )
  let left = edges
  let hasServed = false
  const children = Array.from(
    { length: edges },
    (_, index) =>
      new Child<EdgeOrder>({
        name: `edge ${index + 1}`,
        fork: () => cluster.fork().process,
        signs: [],
        log,
        order: () => ({ paths: node.paths, flags, edges }),
        failed: (error) => {
          // Of a first start the caller hears.
          if (hasServed) log.error({}, `Edge ${index + 1} cannot be restarted and stays down: ${error.message}`)
          left -= 1
          if (left === 0) failed(error)
        },
      }),
  )
  const close = async (): Promise<void> => {
    await Promise.all(children.map((child) => child.stop(drainDelayMs + 2 * node.limits.stopTimeoutMs)))
    await node.stop()
  }
  try {
    const [{ url = '', operationsUrl } = {}] = await Promise.all(children.map(({ ready }) => ready))
    hasServed = true
    const told = given === '0.0.0.0' || given === '::' ? url.replace(/\/\/.*:/, '//0.0.0.0:') : url
    if (operationsUrl === undefined) node.listens(told)
    else node.listens(told, operationsUrl, true)
    return { url, operationsUrl, close }
  } catch (error) {
    await close()
    throw error
  }
}

async function announce(
  terminal: Terminal,
  { link }: Node,
  { url, operationsUrl }: Door,
  queue: string | null,
  log: FastifyBaseLogger,
): Promise<void> {
  const description = await link.describe()
  const { name, commands, queries, dataDir, recovered, room } = description
  // The monotonic clock starts with the process.
  const readyMs = performance.now()
  terminal.document({
    event: 'ready',
    app: name,
    url,
    operationsUrl,
    pid: process.pid,
    dataDir,
    ...(queue === null ? {} : { queue }),
    commands,
    queries,
    // `queued` is the deprecated name.
    recovered: { ...recovered, queued: recovered.waiting },
    readyMs: Math.round(readyMs),
    version,
  })
  if (terminal.json) return
  const dim = (text: string): string => terminal.style('dim', text)
  if (watched?.again === true) {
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
    // With home in PostgreSQL there is none.
    ...(existsSync(dataDir) ? [['data', dataDir]] : []),
    ...(queue === null ? [] : [['queue', queue]]),
    ...(recovered.waiting + recovered.redone > 0
      ? [['recovered', `${pluralize(recovered.waiting, 'waiting command')}, ${pluralize(recovered.redone, 'batch', 'batches')} finished`]]
      : []),
    ['commands', commands.join(', ')],
    ['queries', queries.join(', ') || '–'],
  ]
  for (const line of table(rows.map(([label = '', value = '']) => [dim(label), value]))) terminal.print(line)
  terminal.print()
  // A log that tells more than warnings has it already.
  if (room !== undefined && log.level === 'warn') {
    terminal.print(dim(room))
    terminal.print()
  }
  // The owner may be on its way back from the first command: that is no reason to end.
  const openapi = await link.operations.openapi('').catch(() => null)
  if (openapi !== null) {
    terminal.print('Try:')
    for (const line of invitation(description, JSON.parse(openapi) as InputSchemas, url, operationsUrl)) terminal.print(`  ${line}`)
    terminal.print()
  }
  terminal.print(dim(watched === null ? 'Ctrl-C stops it.' : 'The app restarts when its files change. Ctrl-C stops it.'))
}
