/**
 * Sends the requests of operators to the owners of the partitions. Every request ends within seconds, and the error of a
 * partition that does not respond names that partition.
 */
import type { Operations } from '../../link/contract.ts'
import { asSentence } from '../../link/doctor-report-contract.ts'
import { pause } from '../../std/async/backoff.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import { HeadraceError, headraceErrorOf } from '../../std/errors/errors.ts'
import type { Router } from '../router.ts'

export type OwnerRequest<Result> = (owner: Operations, index: number) => Promise<Result>

export interface RequestOptions {
  readonly timeoutMs?: number
  /** True if the request changes something, and must not be repeated. */
  readonly once?: true
}

/** The default timeout is longer than the probes of an owner, and shorter than those of the doctor. */
const responseMsMax = 3_300
/** A change waits for the running batch, so it gets more time. */
export const change: RequestOptions = { timeoutMs: 10_000, once: true }
const pollMs = 50
const ownerLostCodes: ReadonlySet<string> = new Set(['owner-changed', 'stopping', 'fenced', 'storage-failed'])

export class Owners {
  readonly #router: Router
  readonly #outageOf: (index: number) => string | null

  /** `outageOf` returns the reason why no response can be expected from a partition, or null. */
  constructor(router: Router, outageOf: (index: number) => string | null) {
    this.#router = router
    this.#outageOf = outageOf
  }

  get count(): number {
    return this.#router.links.length
  }

  /** Nothing is sent while the partition has no owner. The link would otherwise deliver a change long after its caller has given up. */
  async ask<Result>(
    index: number,
    request: OwnerRequest<Result>,
    { timeoutMs = responseMsMax, once }: RequestOptions = {},
  ): Promise<Result> {
    const until = performance.now() + timeoutMs
    const unavailable = (reason: string): HeadraceError =>
      new HeadraceError('partition-unavailable', `Partition ${index} is unavailable. ${asSentence(reason)}`, {
        details: { partition: index },
      })
    const throwTimeout = (): never => {
      throw unavailable(`Its owner does not respond.${once ? ' Check whether the operation was carried out.' : ''}`)
    }
    for (; performance.now() < until; await pause(pollMs)) {
      const link = this.#router.links[index]
      if (link?.state === 'closed') throw new HeadraceError('stopping')
      const outage = this.#outageOf(index)
      if (outage !== null) throw unavailable(outage)
      if (link?.state !== 'owned') continue
      try {
        return await withTimeout(request(link.operations, index), until - performance.now(), throwTimeout)
      } catch (thrown) {
        const error = headraceErrorOf(thrown, 'app-failed')
        if (error.status < 500 || error.code === 'partition-unavailable') throw error
        if (once || !ownerLostCodes.has(error.code)) throw unavailable(error.message)
      }
    }
    throw unavailable('It has no owner.')
  }

  /** Returns one request for each partition, in order. The caller must handle all rejections. */
  askEach<Result>(request: OwnerRequest<Result>, options?: RequestOptions): Promise<Result>[] {
    return this.#router.links.map((_, index) => this.ask(index, request, options))
  }

  /** Rejects unless every partition responds. */
  askAll<Result>(request: OwnerRequest<Result>, options?: RequestOptions): Promise<Result[]> {
    return Promise.all(this.askEach(request, options))
  }

  /**
   * Returns the results of the partitions that have an item. The others throw `missingCode`. An item is reported as
   * missing only if every partition has said so.
   */
  async search<Result>(missingCode: string, request: OwnerRequest<Result>, options?: RequestOptions): Promise<[Result, ...Result[]]> {
    const results = await Promise.allSettled(this.askEach(request, options))
    const found = results.flatMap((each) => (each.status === 'fulfilled' ? [each.value] : []))
    if (found.length > 0) return found as [Result, ...Result[]]
    const errors = results.map((each) => (each as PromiseRejectedResult).reason as HeadraceError)
    throw errors.find(({ code }) => code !== missingCode) ?? errors[0]
  }
}

export const sumOf = <Item>(items: readonly Item[], read: (item: Item) => number | null | undefined): number =>
  items.reduce((sum, item) => sum + (read(item) ?? 0), 0)

/** Returns the index of the list whose first item has the lowest rank, or -1 if all lists are empty. */
export function lowestHead<Item>(lists: readonly (readonly Item[])[], rankOf: (item: Item) => number): number {
  const ranks = lists.map(([head]) => (head === undefined ? Number.POSITIVE_INFINITY : rankOf(head)))
  return ranks.some(Number.isFinite) ? ranks.indexOf(Math.min(...ranks)) : -1
}
