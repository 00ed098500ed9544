/**
 * Identifies the sender of a request with the app's `identify`, in the same way for all routes.
 *
 * An app in this process is called for every request, because its check can inspect the whole request. An app in
 * another process receives only the headers that it has listed, so its result is cached by the values of these headers
 * for at most `identityMs`.
 *
 * Refusals are not cached, because a refused user may log in a moment later.
 */
import type { IncomingHttpHeaders } from 'node:http'
import type { FastifyRequest } from 'fastify'
import type { Link } from '../../link/contract.ts'
import type { IdentityRule, Sender } from '../../app/identify-caller.ts'
import { digestOf } from '../../std/hash.ts'

/** Includes lookups in flight. The oldest entry is evicted first. */
const entriesMax = 20_000

const anonymous: Sender = Object.freeze({ tenant: 'default', caller: '' })

interface CacheEntry {
  sender: Sender | Promise<Sender>
  /** The time at which the lookup began, on the monotonic clock. */
  readonly loadedAt: number
}

export class IdentityCache {
  readonly #link: Link
  readonly #isOutOfProcess: boolean
  /** The key is a digest of the header values, so that no token is stored. */
  readonly #entries = new Map<string, CacheEntry>()

  constructor(link: Link, isOutOfProcess: boolean) {
    this.#link = link
    this.#isOutOfProcess = isOutOfProcess
  }

  /**
   * Returns a promise only if the app has to be called. Throws 'not-ready'. Rejects with 'caller-unknown',
   * 'caller-refused', 'identify-failed' or 'overloaded'. `ageMsMax` limits the age of a cached identity.
   */
  identify(request: FastifyRequest, ageMsMax = Number.POSITIVE_INFINITY): Sender | Promise<Sender> {
    const rule = this.#link.identity
    if (rule === null) return anonymous
    const { headers } = request.raw
    if (!this.#isOutOfProcess) return this.#link.identify(pickHeaders(headers, rule), request)
    const key = digestOf(JSON.stringify(rule.headers.map((name) => headers[name])))
    const known = this.#entries.get(key)
    if (known !== undefined && performance.now() - known.loadedAt < Math.min(rule.keepMs, ageMsMax)) return known.sender
    return this.#load(key, headers, rule)
  }

  /** Caches the promise, so that concurrent requests with the same headers share one lookup. */
  #load(key: string, headers: IncomingHttpHeaders, rule: IdentityRule): Promise<Sender> {
    const sender = this.#link.identify(pickHeaders(headers, rule))
    const entry: CacheEntry = { sender, loadedAt: performance.now() }
    this.#entries.delete(key)
    this.#entries.set(key, entry)
    const [oldest = key] = this.#entries.keys()
    if (this.#entries.size > entriesMax) this.#entries.delete(oldest)
    sender.then(
      (known) => {
        entry.sender = known
      },
      () => {
        if (this.#entries.get(key) === entry) this.#entries.delete(key)
      },
    )
    return sender
  }
}

function pickHeaders(headers: IncomingHttpHeaders, { headers: names }: IdentityRule): Record<string, string> {
  const fields: Record<string, string> = {}
  for (const name of names) if (headers[name] !== undefined) fields[name] = String(headers[name])
  return fields
}
