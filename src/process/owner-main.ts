/** The entry point of the owner process. It loads the app, opens home, and serves the link until the parent process stops it. */
import { rmSync } from 'node:fs'
import { describeApp } from '../app/openapi/document.ts'
import type { OpenHome } from '../home/contract.ts'
import type { NodeIdentity } from '../home/cluster-contract.ts'
import { keepDataPrivate } from '../home/file-permissions.ts'
import type { NodeAddress, PreviousOwner } from '../link/contract.ts'
import { joinMetrics, LinkServer } from '../link/server.ts'
import { createMetrics } from '../observe/metrics.ts'
import { openApp, type RunningApp } from '../cluster/open-app.ts'
import { attributeRejection } from '../owner/batch/unhandled-rejections.ts'
import { warnDeprecated } from '../std/options/deprecation.ts'
import { detach } from '../std/async/detach.ts'
import { listen } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { retry } from '../std/async/retry.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { suppressPermissionWarnings } from '../std/os/permission-warnings.ts'
import { LastBatchFile } from './last-batch-file.ts'
import { type LaunchConfig, loadConfiguredApp } from './launch-config.ts'
import { runAsChild, handleUnhandledRejections } from './child-runtime.ts'
import { OwnerActivity, type PreviousMessageRefs, previousOwnerMessages } from './owner-heartbeats.ts'
import { version } from './package-info.ts'
import type { NodePaths, ReaderRole } from './paths.ts'
import { Performers } from './performers.ts'
import { ReaderLink } from './reader-link.ts'

export interface OwnerConfig extends LaunchConfig {
  readonly paths: NodePaths
  readonly nodeIdentity: NodeIdentity
  /** The address on which the node listens, or null if the address is not known yet. */
  readonly address: NodeAddress | null
  /** True if a line is logged for each command. */
  readonly logCommands: boolean
  readonly previousOwner: (PreviousOwner & { readonly sent: PreviousMessageRefs }) | null
}

/** The interval between the heartbeats that show that the event loop is running, in milliseconds. */
const tickEveryMs = 1_000

runAsChild<OwnerConfig>(async (config, { reportLoaded, reportFailure, forwardLogs }) => {
  const { paths, previousOwner, nodeIdentity, address, logCommands } = config
  if (previousOwner !== null) suppressPermissionWarnings()
  const { definition, dataDir, leaveQueue } = await loadConfiguredApp(config)
  if (previousOwner === null) definition.deprecations.forEach(warnDeprecated)
  keepDataPrivate({ ...definition, dataDir }, config.dataDir === undefined && definition.options.isDataDirDefault)
  const roles: ReaderRole[] = []
  if (definition.queries.size > 0) roles.push('reader')
  if (definition.identify !== null) roles.push('authenticator')
  reportLoaded(roles)
  forwardLogs(definition.name, logCommands)
  // Install the rejection handler before opening the app, because commands that were waiting in home may be applied immediately.
  handleUnhandledRejections(definition.name, attributeRejection)
  const metrics = createMetrics(definition)
  const readers = {
    reader: new ReaderLink(paths.readers.reader.socket),
    authenticator: new ReaderLink(paths.readers.authenticator.socket),
  }
  const watch = new OwnerActivity(paths, definition, previousOwner?.sent)
  const links = { watch, ...(previousOwner === null ? {} : { past: previousOwnerMessages(previousOwner) }) }
  const ownMetrics = async (): Promise<string> => metrics.collectJson(owner.status(), owner.operations.vitals?.())
  let hasFailed = false
  const owner: RunningApp = await openApp({
    definition,
    dataDir,
    leaveQueue,
    wrapOpenHome: retryWhileInUse,
    nodeIdentity: { ...nodeIdentity, hasFailed: () => hasFailed },
    lastBatchStore: new LastBatchFile(paths.lastBatch),
    version,
    links,
    previousOwner,
    watch,
    performRunner: new Performers(definition, { file: config.file, dataDir, limits: config.limits ?? {} }).run,
    openLoader: async () => readers.reader,
    identify: (headers) => readers.authenticator.identify(headers, definition.options.queryTimeoutMs),
    services: {
      metrics: async () => joinMetrics(await Promise.all([ownMetrics(), ...roles.map((role) => readers[role].metrics())])),
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
    },
  })
  rmSync(paths.owner, { force: true })
  if (address !== null) await owner.operations.reached(...address)
  watch.tick()
  const server = await LinkServer.open(owner, { at: { path: paths.owner }, ...links })
  watch.setFlush(() => {
    server.flush()
    owner.flush?.()
  })
  const exitIfFailed = async (code: unknown, message?: string): Promise<void> => {
    // If the status request throws, the owner has not failed, so ignore the error. A failed owner always returns its status. Only
    // in other states may the owner query home for the status, and home may be unavailable.
    const status = await owner.status().catch(() => null)
    if (status?.state !== 'failed') return
    server.flush()
    reportFailure(new HeadraceError(code === 'fenced' ? 'fenced' : 'storage-failed', message ?? status.reason ?? undefined))
  }
  listen('headrace:notice', ({ level, message, details }) => {
    if (level === 'error') detach(exitIfFailed(details?.['code'], message))
  })
  // Check once now whether the owner has failed. It may have failed before the listener above was registered, while it applied
  // the commands that were waiting in home.
  detach(exitIfFailed(undefined))
  const ticker = new Lifetime()
  ticker.every(tickEveryMs, 'idle', () => watch.tick())
  return {
    async stop(failing) {
      hasFailed = failing
      await owner.stop()
      await server.close()
      ticker.end()
    },
  }
})

/**
 * How long to wait for the owner process of a killed node to release the data directory, in milliseconds. That process
 * needs a moment to notice that its parent has exited (see `child-runtime.ts`).
 */
const takeoverMsMax = 1_000
const takeoverPauseMs = 64

function retryWhileInUse(open: OpenHome): OpenHome {
  const shouldRetry = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'data-in-use'
  const retryOptions = { shouldRetry, maxElapsedMs: takeoverMsMax, baseMs: takeoverPauseMs, maxMs: takeoverPauseMs }
  return (options) => retry(() => open(options), { ...retryOptions, signal: options.stopping })
}
