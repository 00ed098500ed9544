/**
 * Serves the owner's requests. In the reader process, it runs queries on read-only connections. In the authenticator
 * process, it runs the app's `identify` check.
 */
import { identifyCaller, type IdentifyOptions, identityRule } from '../app/identify-caller.ts'
import type { Definition } from '../app/definition.ts'
import type { Readers } from '../home/contract.ts'
import { openReaders } from '../home/open-query-readers.ts'
import type { Link, QueryLoader } from '../link/contract.ts'
import type { Finding } from '../link/doctor-report-contract.ts'
import { LinkServer } from '../link/server.ts'
import { createQueryLoader } from '../owner/queries/query-executor.ts'
import { locationOf } from '../partitions/partition-definition.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { phases, type HeartbeatWriter } from './heartbeat-file.ts'
import { withIndexAdvice } from '../operate/costs/index-advice.ts'

export interface ReaderDependencies {
  readonly definition: Definition
  readonly dataDir: string
  /** The path of the socket on which the owner connects to this process. */
  readonly path: string
  readonly heartbeats: Pick<HeartbeatWriter, 'update'>
  /** Returns the metrics of this process as a JSON list. Default: an empty list. */
  readonly metrics?: () => Promise<string>
}

const heartbeatMs = 100
/** While no query runs, the event loop may be blocked for at least this long before the process counts as hung. */
const idleMsMin = 5_000

/** Resolves once the owner can send requests. */
export async function openReader({
  definition,
  dataDir,
  path,
  heartbeats,
  metrics = async () => '[]',
}: ReaderDependencies): Promise<{ stop(): Promise<void> }> {
  const { databases, options, queries } = definition
  // The databases open on the first query. That query comes through the owner, which has created a new app's files by then.
  const openings = new Map<number | undefined, Promise<Readers>>()
  const loaders = new Map<Readers, QueryLoader>()
  const loaderOf = (readers: Readers): QueryLoader => {
    return loaders.getOrInsertComputed(readers, () => withIndexAdvice(createQueryLoader(definition, readers), definition, readers))
  }
  const open = (partition: number | undefined): Promise<Readers> => {
    const opening =
      openings.get(partition) ??
      openReaders({ ...locationOf({ dataDir, databases }, partition), statementTimeoutMs: options.statementTimeoutMs }).catch(
        (error: unknown) => {
          // Clear the failed attempt, so that the next query tries to open the databases again.
          openings.delete(partition)
          throw error
        },
      )
    openings.set(partition, opening)
    return opening
  }
  const running = new Map<symbol, number>()
  // A query that has timed out keeps running, and may block the event loop while no request is in progress.
  const idleMs = Math.max(idleMsMin, options.queryTimeoutMs, ...[...queries.values()].map((query) => query.definition.timeoutMs ?? 0))
  const sendHeartbeat = (): void => {
    if (running.size === 0) heartbeats.update(phases.idle, idleMs)
    // Any of the running requests may be the one that blocks the event loop, so allow the longest of their timeouts.
    else heartbeats.update(phases.busy, Math.max(...running.values()))
  }

  const withHeartbeat = async <Result>(timeoutMs: number, run: () => Promise<Result>): Promise<Result> => {
    const id = Symbol('running')
    running.set(id, timeoutMs)
    sendHeartbeat()
    try {
      return await run()
    } finally {
      running.delete(id)
      if (running.size === 0) sendHeartbeat()
    }
  }
  const ask: Link['ask'] = async (message) => {
    const timeoutMs = queries.get(message.query)?.definition.timeoutMs ?? options.queryTimeoutMs
    return withHeartbeat(timeoutMs, async () => loaderOf(await open(message.partition)).load(message, timeoutMs))
  }
  const identify: Link['identify'] = (headers) =>
    withHeartbeat(options.queryTimeoutMs, () => identifyCaller(definition.identify as IdentifyOptions, options.queryTimeoutMs, headers))
  const describe: Link['describe'] = async () => ({
    name: definition.name,
    commands: [],
    queries: [...queries.keys()],
    identity: identityRule(definition),
    limits: options,
    dataDir,
    recovered: { waiting: 0, redone: 0 },
  })
  // All partitions have the same tables.
  const troubles = async (): Promise<Finding[]> => [...loaders.values()][0]?.indexFindings?.() ?? []
  // The cast is safe because the owner calls no other method of this link.
  const link = { describe, ask, identify, operations: { metrics, troubles } } as Link
  const server = await LinkServer.open(link, { at: { path } })
  const lifetime = new Lifetime()
  lifetime.every(heartbeatMs, 'busy', sendHeartbeat)
  return {
    stop: () =>
      lifetime.close(async () => {
        await server.close()
        await Promise.all([...openings.values()].map(async (opening) => (await opening.catch(() => undefined))?.close()))
      }),
  }
}
