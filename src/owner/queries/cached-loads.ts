/**
 * With shards or files, a command invalidates only the results of its own partition. So a cached query must not call a query
 * of another partition, even from a schema or through further queries, unless it has a `ttlMs`.
 */
import type { Definition } from '../../app/definition.ts'
import { partitionOfValue, routingValueIn } from '../../app/routing.ts'
import type { QueryLoader, QueryMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { OnDemandStorage } from './on-demand-storage.ts'

interface CachedLoad {
  readonly definition: Definition
  readonly query: string
}

const storage = new OnDemandStorage<CachedLoad>()

export function trackCachedLoads(definition: Definition, loader: QueryLoader): QueryLoader {
  if (definition.partition === undefined) return loader
  return {
    load(message, timeoutMs) {
      const { key, ttlMs } = definition.queries.get(message.query)?.definition ?? {}
      const query = message.cachedCaller ?? (key !== undefined && ttlMs === undefined ? message.query : undefined)
      if (query === undefined) return loader.load(message, timeoutMs)
      const load = { definition, query }
      storage.begin(load)
      return storage.run(load, () => loader.load(message, timeoutMs)).finally(() => storage.end(load))
    },
  }
}

/** Adds the name of the cached query that is calling, if any. Throws 'app-invalid' if the message may then go to another partition. */
export function withCachedCaller(app: string, message: QueryMessage): QueryMessage {
  const load = callingLoad(app)
  if (load === undefined) return message
  const { partition, queries } = load.definition
  const value = routingValueIn(queries.get(message.query)?.definition.partitionBy, message)
  if (value !== null && partitionOfValue(value, partition?.count ?? 1) === partition?.index) return { ...message, cachedCaller: load.query }
  throw refusal(load, `calls query '${message.query}' of another partition`)
}

/** Throws 'app-invalid' if a cached query is calling. A watched result is shared, so its origin is unknown. */
export function refuseWatchInCachedLoad(app: string, query: string): void {
  const load = callingLoad(app)
  if (load !== undefined) throw refusal(load, `watches query '${query}', which may read another partition`)
}

function callingLoad(app: string): CachedLoad | undefined {
  const load = storage.current
  return load?.definition.name === app ? load : undefined
}

function refusal({ query }: CachedLoad, action: string): HeadraceError {
  return new HeadraceError(
    'app-invalid',
    `Query '${query}' has a key, and ${action}, whose commands cannot invalidate that key. Leave the key out, or set ttlMs to the time for which a result may be cached.`,
  )
}
