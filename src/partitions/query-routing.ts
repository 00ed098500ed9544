/**
 * Serves the queries and live queries of an agent.
 *
 * With shards or files, a query goes to the owner of its partition. With shared tables, any partition may invalidate any
 * result, so the agent has the cache, and asks all homes before it returns a result. A watched key is then loaded by the
 * agent of one node: the node that owns the partition to which the key hashes. Nodes connect only to owners, so that
 * owner passes the poll on to its agent.
 */
import { findQuery } from '../app/query-access.ts'
import type { Definition } from '../app/definition.ts'
import { missingRoutingValueError, routingValueIn } from '../app/routing.ts'
import type { QueryLoader, QueryMessage, WatchMessage } from '../link/contract.ts'
import type { WatchReply } from '../link/watch-contract.ts'
import { QueryService } from '../owner/queries/query-service.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { digestOf } from '../std/hash.ts'
import { rethrowOwnerError } from '../watch/outdated-owner.ts'
import { WatchService } from '../watch/watch-service.ts'
import type { Membership } from './contract.ts'
import type { NodePartitions } from './node-partitions.ts'
import type { Router } from './router.ts'

/** How often an agent with watched keys reads the invalidations. A read has one statement for each partition. */
const refreshMsOf = (partitions: number): number => Math.max(20, 2 * partitions)

export class QueryRouting {
  /** Null if each partition has its own database, and serves its own queries. */
  queries: QueryService | null = null
  #watchService: WatchService | null = null
  readonly #definition: Definition
  readonly #router: Router
  readonly #partitions: NodePartitions

  constructor(definition: Definition, router: Router, partitions: NodePartitions) {
    this.#definition = definition
    this.#router = router
    this.#partitions = partitions
  }

  serveSharedTables(membership: Membership, loader: QueryLoader): void {
    const refreshes = new Coalescer(async () => {
      const keys = (await membership.invalidatedKeys?.()) ?? null
      await (keys === null ? queries.clear() : queries.invalidate(new Set(keys)))
    })
    const queries: QueryService = new QueryService(
      this.#definition,
      { load: (message, timeoutMs) => loader.load({ ...message, silences: membership.timeoutCount }, timeoutMs) },
      () => refreshes.run(),
    )
    this.queries = queries
    this.#watchService = new WatchService(
      this.#definition,
      queries,
      refreshMsOf(membership.layout.count),
      membership.keyOf('watch tickets'),
    )
  }

  async ask(message: QueryMessage, signal?: AbortSignal): Promise<string> {
    this.#refuseIfNotServedHere(message)
    if (this.queries !== null) return this.queries.run(message, signal)
    return this.#router
      .call(this.#routingValueOf(message), (owner) => owner.ask(message, signal))
      .catch((error: unknown) => {
        const isOnlyHere = this.#definition.queries.has(message.query) && HeadraceError.is(error) && error.code === 'query-unknown'
        throw isOnlyHere ? new HeadraceError('not-ready', `The partition's owner does not define the query '${message.query}' yet.`) : error
      })
  }

  async watch(message: WatchMessage, signal?: AbortSignal): Promise<WatchReply> {
    this.#refuseIfNotServedHere(message)
    const watchOnOwner = (value: string | null, sent: WatchMessage): Promise<WatchReply> =>
      this.#router
        .call(value, (owner) => owner.watch(sent, signal))
        .catch((error: unknown) => rethrowOwnerError(error, this.#definition.queries.get(message.query), this.queries !== null))
    if (this.#watchService === null) return watchOnOwner(this.#routingValueOf(message), message)
    if (message.poll === undefined || message.isRouted) return this.#watchService.watch(message, signal)
    return watchOnOwner(digestOf(message.poll.key), { ...message, isRouted: true })
  }

  async close(): Promise<void> {
    this.#watchService?.close()
    await this.queries?.close()
  }

  #refuseIfNotServedHere(message: QueryMessage): void {
    const { query } = message
    if (findQuery(this.#definition.queries, message) === undefined && this.#partitions.nodes.some((node) => node.queries.includes(query)))
      throw new HeadraceError('not-ready', `The query '${query}' is defined only on other nodes. Retry the request.`)
  }

  #routingValueOf(message: QueryMessage): string | null {
    const rule = this.#definition.queries.get(message.query)?.definition.partitionBy
    const value = routingValueIn(rule, message)
    if (rule !== undefined && value === null) throw missingRoutingValueError(`query '${message.query}'`, rule)
    return value
  }
}
