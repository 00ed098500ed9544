/** Serves the owner's requests: in the reader, queries on read-only connections; in the authenticator, the check of `identify`. */
import { identifyCaller, type IdentifyOptions, identityRule } from '../app/identify.ts'
import type { Definition } from '../app/definition.ts'
import type { Readers } from '../home/contract.ts'
import { openReaders } from '../home/readers.ts'
import type { Link } from '../link/contract.ts'
import { LinkServer } from '../link/server.ts'
import { createQueryLoader } from '../owner/queries/loader.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { phases, type HeartbeatWriter } from './heartbeat-file.ts'

export interface ReaderDependencies {
  readonly definition: Definition
  readonly dataDir: string
  /** Where the owner finds it. */
  readonly path: string
  readonly heartbeats: Pick<HeartbeatWriter, 'update'>
  /** What this process counts of itself, as a JSON list. Default: nothing. */
  readonly metrics?: () => Promise<string>
}

/** How often the reader shows that it gives queries their turn, in milliseconds. */
const heartbeatMs = 100
/** How long its event loop may stand at least while no query runs, in milliseconds. */
const idleMsMin = 5_000

/** Resolves when the owner can ask, with what ends it. */
export async function openReader({
  definition,
  dataDir,
  path,
  heartbeats,
  metrics = async () => '[]',
}: ReaderDependencies): Promise<{ stop(): Promise<void> }> {
  const { databases, options, queries } = definition
  // With the first query: it comes through the owner, who makes the files of a new app.
  let opening: Promise<Readers> | undefined
  const open = (): Promise<Readers> => {
    opening ??= openReaders({ dataDir, databases, statementTimeoutMs: options.statementTimeoutMs }).catch((error: unknown) => {
      // The next query tries again.
      opening = undefined
      throw error
    })
    return opening
  }
  /** The times that those may take that run. */
  const running = new Map<symbol, number>()
  // A query that has run out of its time goes on, and may take the thread when nobody asks.
  const idleMs = Math.max(idleMsMin, options.queryTimeoutMs, ...[...queries.values()].map((query) => query.definition.timeoutMs ?? 0))
  const sendHeartbeat = (): void => {
    if (running.size === 0) heartbeats.update(phases.idle, idleMs)
    // Nobody knows which of them has the thread: each gets the time that it may take.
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
    return withHeartbeat(timeoutMs, async () => createQueryLoader(definition, await open()).load(message, timeoutMs))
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
  // The owner asks for nothing else.
  const link = { describe, ask, identify, operations: { metrics } } as Link
  const server = await LinkServer.open(link, { at: { path } })
  const lifetime = new Lifetime()
  lifetime.every(heartbeatMs, 'busy', sendHeartbeat)
  return {
    stop: () =>
      lifetime.close(async () => {
        await server.close()
        await (await opening?.catch(() => undefined))?.close()
      }),
  }
}
