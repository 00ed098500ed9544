/** The process of the owner: loads the app, opens its home, and serves the link until its parent ends it. */
import { rmSync } from 'node:fs'
import { describeApp } from '../app/openapi/document.ts'
import type { OpenHome } from '../home/contract.ts'
import type { Life } from '../home/cluster-contract.ts'
import { keepDataPrivate } from '../home/file-permissions.ts'
import type { NodeAddress, PastOwner } from '../link/contract.ts'
import { joinFigures, LinkServer } from '../link/server.ts'
import { createMetrics } from '../observe/metrics.ts'
import { openApp, type RunningApp } from '../cluster/open.ts'
import { blame } from '../owner/batch/unhandled-rejections.ts'
import { warnDeprecated } from '../std/options/deprecation.ts'
import { detach } from '../std/async/detach.ts'
import { listen } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { insist } from '../std/async/retry.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { leaveWarningsOfOpenFiles } from '../std/os/permission-warnings.ts'
import { BatchFile } from './last-batch-file.ts'
import { type AppOrder, loadOrdered } from './launch-config.ts'
import { obey, strayRejections } from './child-runtime.ts'
import { OwnerWatch, type PastSent, pastMessages } from './owner-activity.ts'
import { version } from './package.ts'
import type { NodePaths, ReaderRole } from './paths.ts'
import { ReaderLink } from './reader-link.ts'

export interface OwnerOrder extends AppOrder {
  readonly paths: NodePaths
  readonly life: Life
  /** Where the node listens, if that is known already. */
  readonly address: NodeAddress | null
  /** Whether the log wants a line for each command. */
  readonly logCommands: boolean
  readonly past: (PastOwner & { readonly sent: PastSent }) | null
}

/** Between two signs that the event loop turns, in milliseconds. */
const turnEveryMs = 1_000

obey<OwnerOrder>(async (order, { loaded, failed, logFrom }) => {
  const { paths, past, life, address, logCommands } = order
  if (past !== null) leaveWarningsOfOpenFiles()
  const { definition, dataDir, leaveQueue } = await loadOrdered(order)
  if (past === null) definition.deprecations.forEach(warnDeprecated)
  keepDataPrivate({ ...definition, dataDir }, order.dataDir === undefined && definition.options.isDataDirDefault)
  const roles: ReaderRole[] = []
  if (definition.queries.size > 0) roles.push('reader')
  if (definition.identify !== null) roles.push('authenticator')
  loaded(roles)
  logFrom(definition.name, logCommands)
  // Before the first batch: it may have waited in home.
  strayRejections(definition.name, blame)
  const metrics = createMetrics(definition)
  const readers = {
    reader: new ReaderLink(paths.readers.reader.socket),
    authenticator: new ReaderLink(paths.readers.authenticator.socket),
  }
  const watch = new OwnerWatch(paths, definition, past?.sent)
  const links = { watch, ...(past === null ? {} : { past: pastMessages(past) }) }
  const ownFigures = async (): Promise<string> => metrics.figures(owner.status(), owner.operations.vitals?.())
  let hasFailed = false
  const owner: RunningApp = await openApp({
    definition,
    dataDir,
    leaveQueue,
    seen: patiently,
    life: { ...life, hasFailed: () => hasFailed },
    memory: new BatchFile(paths.lastBatch),
    version,
    links,
    past,
    watch,
    openLoader: async () => readers.reader,
    identify: (headers) => readers.authenticator.identify(headers, definition.options.queryTimeoutMs),
    services: {
      metrics: async () => joinFigures(await Promise.all([ownFigures(), ...roles.map((role) => readers[role].figures())])),
      openapi: async (prefix) => JSON.stringify(describeApp(definition, prefix)),
    },
  })
  rmSync(paths.owner, { force: true })
  if (address !== null) await owner.operations.reached(...address)
  watch.turns()
  const server = await LinkServer.open(owner, { at: { path: paths.owner }, ...links })
  watch.flushing(() => {
    server.flush()
    owner.flush?.()
  })
  const giveUpIfFailed = async (code: unknown, message?: string): Promise<void> => {
    // One that has failed always answers; the others may ask a home that is away.
    const status = await owner.status().catch(() => null)
    if (status?.state !== 'failed') return
    server.flush()
    failed(new HeadraceError(code === 'fenced' ? 'fenced' : 'storage-failed', message ?? status.reason ?? undefined))
  }
  listen('headrace:notice', ({ level, message, details }) => {
    if (level === 'error') detach(giveUpIfFailed(details?.['code'], message))
  })
  // It has applied what waited in home before anybody listened.
  detach(giveUpIfFailed(undefined))
  const turning = new Lifetime()
  turning.every(turnEveryMs, 'idle', () => watch.turns())
  return {
    async stop(failing) {
      hasFailed = failing
      await owner.stop()
      await server.close()
      turning.end()
    },
  }
})

/** Longest wait, in milliseconds, for the owner of a node that was killed: it needs a moment to notice (see `child-runtime.ts`). */
const inheritMsMax = 1_000
const inheritPauseMs = 64

function patiently(open: OpenHome): OpenHome {
  const passes = (error: unknown): boolean => HeadraceError.is(error) && error.code === 'data-in-use'
  const how = { passes, patienceMs: inheritMsMax, baseMs: inheritPauseMs, maxMs: inheritPauseMs }
  return (options) => insist(() => open(options), { ...how, signal: options.stopping })
}
