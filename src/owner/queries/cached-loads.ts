/**
 * With shards or files, a command invalidates only the results of its own partition. So a cached query must not call a query
 * of another partition, unless its `ttlMs` says how old a result may be. Tracking the caller slows down every promise of the
 * process, so it is on only while such a query loads.
 */
import { AsyncLocalStorage } from 'node:async_hooks'
import type { Definition } from '../../app/definition.ts'
import { partitionOfValue, routingValueIn } from '../../app/routing.ts'
import type { QueryLoader, QueryMessage } from '../../link/contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'

interface CachedLoad {
  readonly definition: Definition
  readonly query: string
}

const storage = new AsyncLocalStorage<CachedLoad>()
const active = new Set<CachedLoad | undefined>()

export function trackCachedLoads(definition: Definition, loader: QueryLoader): QueryLoader {
  if (definition.partition === undefined) return loader
  return {
    load(message, timeoutMs) {
      const { key, ttlMs } = definition.queries.get(message.query)?.definition ?? {}
      if (key === undefined || ttlMs !== undefined) return loader.load(message, timeoutMs)
      const load = { definition, query: message.query }
      active.add(load)
      return storage
        .run(load, () => loader.load(message, timeoutMs))
        .finally(() => {
          if (active.delete(load) && active.size === 0) storage.disable()
        })
    },
  }
}

/** Throws 'app-invalid' if a cached query is calling, and the message may go to another partition of its app. */
export function refuseOtherPartition(app: string, message: QueryMessage): void {
  const load = storage.getStore()
  if (!active.has(load) || load?.definition.name !== app) return
  const { partition, queries } = load.definition
  const value = routingValueIn(queries.get(message.query)?.definition.partitionBy, message)
  if (value !== null && partitionOfValue(value, partition?.count ?? 1) === partition?.index) return
  throw new HeadraceError(
    'app-invalid',
    `Query '${load.query}' has a key, and calls query '${message.query}' of another partition, whose commands cannot invalidate that key. Leave the key out, or set ttlMs to the age that a result may reach.`,
  )
}
