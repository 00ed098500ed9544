/**
 * Opens an app for this process: as the one owner of a home in files, or as a
 * node among those that share a home on a server.
 */
import type { Definition } from '../app/definition.ts'
import { limitTable } from '../app/options.ts'
import type { OpenHome } from '../home/contract.ts'
import type { BatchMemory, Life } from '../home/cluster-contract.ts'
import { findHome, firstOutcomesMax, openHome, shareHome } from '../home/open.ts'
import { openReaders } from '../home/readers.ts'
import type { Link, NodeStatus, Operations, OwnerStatus, QueryLoader } from '../link/contract.ts'
import type { LinkServerOptions } from '../link/server.ts'
import { databasesOperation } from '../owner/health/database-probes.ts'
import { Identifier } from '../owner/authenticator.ts'
import { homeOptions, type OpenOwnerOptions, openOwner } from '../owner/open.ts'
import { Queries } from '../owner/queries/queries.ts'
import { checkDeclaredTables, declaredTables } from '../owner/tables/schemas.ts'
import { tell } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Freshness } from './cache-freshness.ts'
import { NodeLink } from './node-link.ts'

export interface OpenAppOptions
  extends Pick<OpenOwnerOptions, 'definition' | 'dataDir' | 'leaveQueue' | 'stopping' | 'past' | 'watch' | 'now'> {
  readonly identify: Link['identify']
  /** Called when home is open, so that the files of the app are there. */
  readonly openLoader: () => Promise<QueryLoader>
  readonly services: Pick<OpenOwnerOptions['services'], 'metrics' | 'openapi'>
  /** What becomes of a home in files once it is open. */
  readonly seen?: ((open: OpenHome) => OpenHome) | undefined
  readonly life: Life
  /** Where the process of the owner may be started anew. */
  readonly memory?: BatchMemory
  /** Of Headrace. */
  readonly version: string
  /** For the links of other nodes. */
  readonly links?: Pick<LinkServerOptions, 'watch' | 'past'>
}

export interface RunningApp extends Link {
  status(): Promise<OwnerStatus>
  stop(): Promise<void>
  /** Sends what was answered to other nodes. */
  flush?(): void
}

/** An `outcomesMax` from here on is always heeded. It was a default, which homes have noted for apps that had set nothing. */
const heededOutcomesMin = 50_000_000

/** Throws what home refuses with. */
export async function openApp(options: OpenAppOptions): Promise<RunningApp> {
  const { definition } = options
  const { outcomesMax } = definition.options
  const given = homeOptions(options)
  const home = await findHome(given, { named: definition.namesHome ?? true, commands: [...definition.commands.keys()], outcomesMax })
  const isFirst = outcomesMax < heededOutcomesMin && firstOutcomesMax({ ...given, home }) === outcomesMax
  const app = await openOnHome({
    ...options,
    definition: { ...definition, home, options: isFirst ? withRoomForOutcomes(definition) : definition.options },
  })
  const { room } = await app.describe()
  if (room !== undefined && options.past === null)
    tell('headrace:notice', () => ({ app: definition.name, level: 'info', message: room, details: { check: 'room' } }))
  return app
}

/** In the first release `outcomesMax` made room for new commands, and today it refuses them. An app that still has its value of then must not stop for it. */
function withRoomForOutcomes({ name: app, options }: Definition): Definition['options'] {
  const outcomesMax = limitTable.outcomesMax.default
  const message = `outcomesMax is ${options.outcomesMax}, a value from the release that deleted the oldest ids at this limit. Ids are no longer deleted early, so ${outcomesMax} applies instead. Remove the option, or set a different value. At that value, new commands are refused.`
  tell('headrace:notice', () => ({ app, level: 'warn', message }))
  return { ...options, outcomesMax }
}

async function openOnHome(options: OpenAppOptions): Promise<RunningApp> {
  const { definition, identify, openLoader: open, seen, life, memory, version, links = {}, services: given, ...parts } = options
  const openLoader = (): Promise<QueryLoader> => checkTables(options).then(open)
  const services = { ...given, databases: databasesOperation(definition.databases) }
  const identifier = new Identifier(identify, definition.options.queriesMax)
  const { nodeName = life.name, linkHost, linkPort } = definition.options
  const home = await shareHome(homeOptions(options), { ...life, name: nodeName }, memory)
  if (home === null) {
    const owner = await openOwner({
      ...parts,
      definition,
      identifier,
      others: false,
      openHome: seen?.(openHome) ?? openHome,
      openQueries: async () => new Queries(definition, await openLoader()),
      services: { ...services, ...alone(nodeName, version) },
    })
    return owner
  }
  const freshness = new Freshness(home)
  const loader = await openLoader().catch(async (error: unknown) => {
    await home.close()
    throw error
  })
  const load: QueryLoader['load'] = (message, timeoutMs) => loader.load({ ...message, silences: home.silences }, timeoutMs)
  const queries: Queries = new Queries(definition, { load }, () => freshness.current(queries))
  return NodeLink.open({
    ...parts,
    definition,
    identifier,
    services,
    name: nodeName,
    home,
    queries,
    freshness,
    host: linkHost ?? home.host,
    port: linkPort,
    version,
    links,
  })
}

/** Throws 'table-invalid' at the start of a node. An owner that is restarted goes on, so that only the commands of such a table fail. */
async function checkTables({ definition, dataDir, past }: OpenAppOptions): Promise<void> {
  if (past !== null || declaredTables(definition).length === 0) return
  const readers = await openReaders({ dataDir, databases: definition.databases, statementTimeoutMs: definition.options.statementTimeoutMs })
  try {
    await checkDeclaredTables(definition, (name) => readers.database(name))
  } finally {
    await readers.close()
  }
}

/** What a node answers about nodes when it can only be one. */
function alone(name: string, version: string): Pick<Operations, 'nodes' | 'drain' | 'reached'> {
  let urls: Pick<NodeStatus, 'url' | 'operationsUrl' | 'ownServer'> = { url: null }
  const self = (): NodeStatus => ({ name, ...urls, state: 'ready', owner: true, epoch: null, lag: 0, version, silentMs: 0 })
  return {
    nodes: async () => [self()],
    drain: async (node) => {
      throw new HeadraceError(node === name ? 'node-alone' : 'node-unknown')
    },
    reached: async (url, operationsUrl, ownServer) => {
      urls = { url, ...(operationsUrl === undefined ? {} : { operationsUrl }), ...(ownServer && { ownServer }) }
    },
  }
}
