/**
 * The entry point of the owner process. It loads the app, opens home, and serves the link until the parent process stops
 * it. If the app has partitions, the node's agent and the process of each partition also run this program.
 */
import { rmSync } from 'node:fs'
import { describeApp } from '../app/openapi/document.ts'
import type { OpenHome } from '../home/contract.ts'
import { keepDataPrivate } from '../home/file-permissions.ts'
import { joinMetrics, LinkServer } from '../link/server.ts'
import { StopDeadline } from '../link/stop-deadline.ts'
import { createMetrics } from '../operate/observe/metrics.ts'
import type { OpenAppOptions, RunningApp } from '../cluster/open-app.ts'
import { attributeRejection } from '../owner/batch/unhandled-rejections.ts'
import { openNode } from '../partitions/open-node.ts'
import { openPartition } from '../partitions/open-partition.ts'
import { detach } from '../std/async/detach.ts'
import { listen } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry } from '../std/async/retry.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { suppressPermissionWarnings } from '../std/os/permission-warnings.ts'
import { layoutChangeExitCode } from './child-supervisor.ts'
import { LastBatchFile } from './last-batch-file.ts'
import { loadConfiguredApp } from './launch-config.ts'
import { runAsChild, handleUnhandledRejections } from './child-runtime.ts'
import type { OwnerConfig } from './owner-config.ts'
import { OwnerHeartbeats, previousOwnerMessages } from './owner-heartbeats.ts'
import { version } from './package-info.ts'
import { linkToAgent, startProcess } from './partition-processes.ts'
import type { ReaderRole } from './paths.ts'
import { Performers } from './performers.ts'
import { ReaderLink } from './reader-link.ts'

const tickEveryMs = 1_000

runAsChild<OwnerConfig>(async (config, { reportLoaded, reportFailure, forwardLogs, log }) => {
  const { paths, previousOwner, nodeIdentity, address, logCommands, launch } = config
  const isFirst = previousOwner === null && launch === undefined
  if (!isFirst) suppressPermissionWarnings()
  const { definition, dataDir, leaveQueue } = await loadConfiguredApp(config)
  keepDataPrivate({ ...definition, dataDir }, config.dataDir === undefined && definition.options.isDataDirDefault)
  const roles: ReaderRole[] = []
  if (definition.queries.size > 0) roles.push('reader')
  if (definition.identify !== null) roles.push('authenticator')
  reportLoaded(roles, launch === undefined && (definition.partitions ?? 1) > 1 ? 'agent' : undefined)
  forwardLogs(definition.name, logCommands)
  // Install the rejection handler before opening the app, because commands that were waiting in home may be applied immediately.
  handleUnhandledRejections(definition.name, attributeRejection)
  const metrics = createMetrics(definition, launch?.partition.index)
  const readers = {
    reader: new ReaderLink(paths.readers.reader.socket),
    authenticator: new ReaderLink(paths.readers.authenticator.socket),
  }
  const heartbeats = new OwnerHeartbeats(paths, definition, previousOwner?.sent)
  const links = { watch: heartbeats, ...(previousOwner === null ? {} : { past: previousOwnerMessages(previousOwner) }) }
  const ownMetrics = async (): Promise<string> => metrics.collectJson(owner.status(), owner.operations.vitals())
  const performers = new Performers(definition, { file: config.file, dataDir, limits: config.limits ?? {} })
  let hasFailed = false
  const stopDeadline = new StopDeadline(() => definition.options.stopTimeoutMs)
  const options: OpenAppOptions = {
    definition,
    dataDir,
    leaveQueue,
    stopDeadline,
    wrapOpenHome: retryWhileInUse,
    nodeIdentity: { ...nodeIdentity, hasFailed: () => hasFailed },
    lastBatchStore: new LastBatchFile(paths.lastBatch),
    version,
    links,
    previousOwner,
    watch: heartbeats,
    performRunner: performers.run,
    openLoader: async (partition) =>
      partition === undefined
        ? readers.reader
        : {
            load: (message, timeoutMs) => readers.reader.load({ ...message, partition }, timeoutMs),
            indexFindings: () => readers.reader.indexFindings(),
          },
    identify: (headers) => readers.authenticator.identify(headers, definition.options.queryTimeoutMs),
    services: {
      metrics: async () => joinMetrics(await Promise.all([ownMetrics(), ...roles.map((role) => readers[role].metrics())])),
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
    },
  }
  for (const socket of [paths.owner, paths.partition]) rmSync(socket, { force: true })
  // After `headrace partitions set`, the restarted process finds the partitions and becomes the node's agent.
  const onLayoutChange = (): void => process.exit(layoutChangeExitCode)
  const owner: RunningApp =
    launch === undefined
      ? await openNode({ ...options, onLayoutChange, startPartition: (each) => startProcess(each, config, log, stopDeadline) })
      : await openPartition({ ...options, allPartitions: linkToAgent(launch.agent, ownMetrics) }, launch, paths.partition)
  if (launch === undefined && (await owner.describe()).layout === undefined) performers.keepWarm()
  if (address !== null) await owner.operations.reached(...address)
  heartbeats.tick()
  const server = await LinkServer.open(owner, { at: { path: paths.owner }, ...links })
  heartbeats.setFlush(() => {
    server.flush()
    owner.flush?.()
  })
  const exitIfFailed = async (code: unknown, message?: string): Promise<void> => {
    // An error means that the owner has not failed. A failed owner always returns its status, but in other states the
    // owner may query home, which may be unavailable.
    const status = await owner.status().catch(() => null)
    if (status?.state !== 'failed') return
    server.flush()
    reportFailure(new HeadraceError(code === 'fenced' ? 'fenced' : 'storage-failed', message ?? status.reason ?? undefined))
  }
  listen('headrace:notice', ({ level, message, details }) => {
    if (level === 'error') detach(exitIfFailed(details?.['code'], message))
  })
  // The owner may have failed before the listener above was registered, while it applied the commands that were waiting in home.
  detach(exitIfFailed(undefined))
  const ticker = new Lifetime()
  ticker.every(tickEveryMs, 'idle', () => heartbeats.tick())
  return {
    stopDeadline,
    async stop(failing) {
      hasFailed = failing
      await owner.stop()
      await server.close()
      ticker.end()
    },
  }
})

/**
 * The owner process of a killed node needs a moment to notice that, and to release the data directory (see
 * `child-runtime.ts`).
 */
const takeoverMsMax = 1_000
const takeoverPauseMs = 64

function retryWhileInUse(open: OpenHome): OpenHome {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'data-in-use'
  const retryOptions = { shouldRetry, maxElapsedMs: takeoverMsMax, baseMs: takeoverPauseMs, maxMs: takeoverPauseMs }
  return (options) => retry(() => open(options), { ...retryOptions, signal: options.stopping })
}
