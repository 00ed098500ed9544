/**
 * Opens an app in this process. If home is a local file, the process is the only owner. If home is on a database
 * server, the process joins the nodes that share that home.
 */
import type { OpenHome } from '../home/contract.ts'
import type { LastBatchStore, NodeIdentity } from '../home/cluster-contract.ts'
import { findHome, openHome, shareHome } from '../home/open.ts'
import { createIndexAdvisor } from '../operate/costs/index-advice.ts'
import { openReaders } from '../home/open-query-readers.ts'
import { componentOperations } from '../operate/attention/component-attention.ts'
import type { Link, NodeStatus, Operations, OwnerStatus, QueryLoader } from '../link/contract.ts'
import type { LinkServerOptions } from '../link/server.ts'
import { checkConnectionLimits } from '../operate/doctor/connection-limits.ts'
import { databasesOperation } from '../operate/doctor/database-probes.ts'
import { Authenticator } from '../owner/authenticator.ts'
import { checkSchedules } from '../owner/follow-ups/app-schedules.ts'
import { homeOptions, type OpenOwnerOptions, openOwner } from '../owner/open.ts'
import { QueryService } from '../owner/queries/query-service.ts'
import { trackCachedLoads } from '../owner/queries/cached-loads.ts'
import { checkDeclaredTables, declaredTables } from '../owner/tables/schemas.ts'
import { singleFlight } from '../std/async/single-flight.ts'
import { runWarmUps } from '../std/async/warm-ups.ts'
import { notify } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { CacheFreshness } from './cache-freshness.ts'
import { NodeLink } from './node-link.ts'
import { type NodeUrls, urlsOf } from './node-status.ts'
import type { OwnershipDependencies } from './ownership-controller.ts'
import { OwnerMonitor } from '../operate/owner-monitor.ts'

export interface OpenAppOptions
  extends Pick<
      OpenOwnerOptions,
      | 'definition'
      | 'dataDir'
      | 'leaveQueue'
      | 'stopping'
      | 'stopDeadline'
      | 'previousOwner'
      | 'watch'
      | 'now'
      | 'performRunner'
      | 'onOpen'
      | 'cancelChecker'
      | 'allPartitions'
    >,
    Pick<OwnershipDependencies, 'edges' | 'onLayoutChange'> {
  readonly identify: Link['identify']
  /** Called after home has been opened, so that the app's database files exist. */
  readonly openLoader: (partition?: number) => Promise<QueryLoader>
  readonly services: Pick<OpenOwnerOptions['services'], 'metrics' | 'openapi'>
  /** Wraps the function that opens home, for example to retry while its file is in use, or to observe commits in tests. */
  readonly wrapOpenHome?: ((open: OpenHome) => OpenHome) | undefined
  readonly nodeIdentity: NodeIdentity
  /** Keeps the last known batch across restarts of the owner process. Present only if that process can be restarted. */
  readonly lastBatchStore?: LastBatchStore
  /** The version of Headrace. */
  readonly version: string
  /** Options for the server that accepts links from other nodes. */
  readonly links?: Pick<LinkServerOptions, 'watch' | 'past'>
}

export interface RunningApp extends Link {
  status(): Promise<OwnerStatus>
  stop(): Promise<void>
  flush?(): void
}

/** Throws home's error if home cannot be opened. */
export async function openApp(options: OpenAppOptions): Promise<RunningApp> {
  const { definition } = options
  if (options.previousOwner === null) await checkSchedules(definition)
  const home = await findHome(homeOptions(options), {
    named: definition.namesHome ?? true,
    commands: [...definition.commands.keys()],
    outcomesMax: definition.options.outcomesMax,
  })
  const app = await openOnHome({ ...options, definition: { ...definition, home } })
  const { room: capacityNotice } = await app.describe()
  if (capacityNotice !== undefined && options.previousOwner === null) notify(definition.name, 'info', capacityNotice, { check: 'room' })
  return app
}

/** Opens an app whose home is already chosen. If `checksTables` is true, a mismatch of a declared table fails the start. */
export async function openOnHome(options: OpenAppOptions, checksTables = options.previousOwner === null): Promise<RunningApp> {
  await runWarmUps()
  const {
    definition,
    identify,
    openLoader: open,
    wrapOpenHome,
    nodeIdentity,
    lastBatchStore,
    version,
    links = {},
    services: baseServices,
    ...ownerOptions
  } = options
  let opened: QueryLoader | undefined
  const openLoader = async (): Promise<QueryLoader> => {
    if (checksTables) await checkTables(options)
    opened = await open()
    return trackCachedLoads(definition, opened)
  }
  const { commands, databases } = definition
  const commandIndexFindings = createIndexAdvisor({
    kind: 'Command',
    handlers: commands,
    databases,
    open: () => openReaders({ dataDir: options.dataDir, databases, statementTimeoutMs: definition.options.statementTimeoutMs }),
  })
  const findMissingIndexes = async () => (await Promise.all([commandIndexFindings(), opened?.indexFindings?.() ?? []])).flat()
  const observe: OpenOwnerOptions['observe'] = (owner) => new OwnerMonitor(owner, findMissingIndexes)
  let link: RunningApp | undefined
  const probeDatabases = databasesOperation(databases)
  const countNodes = async () => (await link?.operations.nodes())?.filter(({ state }) => state !== 'gone').length ?? 1
  const checkLimits = singleFlight(() => checkConnectionLimits(definition, null, countNodes()))
  const checkDatabases = async () => (await Promise.all([probeDatabases(), checkLimits()])).flat()
  const services = { ...baseServices, ...componentOperations(), databases: checkDatabases }
  const authenticator = new Authenticator(identify, definition.options)
  const { nodeName = nodeIdentity.name, linkHost, linkPort } = definition.options
  const home = await shareHome(homeOptions(options), { ...nodeIdentity, name: nodeName }, lastBatchStore)
  if (home === null) {
    const owner = await openOwner({
      ...ownerOptions,
      definition,
      authenticator,
      observe,
      hasOtherNodes: options.edges?.mayResend ?? false,
      openHome: wrapOpenHome?.(openHome) ?? openHome,
      openQueries: async () => new QueryService(definition, await openLoader()),
      services: { ...services, ...singleNodeOperations(nodeName, version) },
    })
    options.stopDeadline?.onBegin(() => owner.performs.windDown())
    return owner
  }
  const freshness = new CacheFreshness(home)
  const loader = await openLoader().catch(async (error: unknown) => {
    await home.close()
    throw error
  })
  const load: QueryLoader['load'] = (message, timeoutMs) => loader.load({ ...message, silences: home.timeoutCount }, timeoutMs)
  const queries: QueryService = new QueryService(definition, { load }, () => freshness.refresh(queries))
  link = await NodeLink.open({
    ...ownerOptions,
    definition,
    authenticator,
    observe,
    services,
    name: nodeName,
    home,
    wrapOpenHome,
    queries,
    freshness,
    host: linkHost ?? home.host,
    port: linkPort,
    version,
    links,
  })
  return link
}

/** Throws 'table-invalid' on a mismatch. A restarted owner skips the check, so that only the commands that use the table fail. */
export async function checkTables({ definition, dataDir }: Pick<OpenAppOptions, 'definition' | 'dataDir'>): Promise<void> {
  if (declaredTables(definition).length === 0) return
  const readers = await openReaders({ dataDir, databases: definition.databases, statementTimeoutMs: definition.options.statementTimeoutMs })
  try {
    await checkDeclaredTables(definition, (name) => readers.database(name))
  } finally {
    await readers.close()
  }
}

/** A home in a file always has exactly one node. */
export function singleNodeOperations(name: string, version: string): Pick<Operations, 'nodes' | 'drain' | 'reached'> {
  let urls: NodeUrls = { url: null }
  const self = (): NodeStatus => ({ name, ...urls, state: 'ready', owner: true, epoch: null, lag: 0, version, silentMs: 0 })
  return {
    nodes: async () => [self()],
    drain: async (node) => {
      throw new HeadraceError(node === name ? 'node-alone' : 'node-unknown')
    },
    reached: async (...address) => {
      urls = urlsOf(address)
    },
  }
}
