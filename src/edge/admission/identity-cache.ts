/**
 * Who sends a request: what `identify` of the app says, the same for every route.
 *
 * An app in this process is asked for each request, since it sees the whole
 * request. An app in another process sees the header fields that it asked for,
 * and its answer is kept for the same fields, for at most `identityMs`. Only
 * callers are kept: who is refused now may have signed in a moment later.
 */
import type { IncomingHttpHeaders } from 'node:http'
import type { IdentityRule, Link, Sender } from '../../link/contract.ts'
import { digestOf } from '../../std/hash.ts'
import type { Request } from '../routes/request-reply.ts'

/** Answers that are kept at once, and calls that are under way; the oldest goes first. */
const entriesMax = 20_000

/** Everybody, to an app that does not ask who is calling. */
const anonymous: Sender = Object.freeze({ tenant: 'default', caller: '' })

interface CacheEntry {
  sender: Sender | Promise<Sender>
  /** On the monotonic clock. */
  expiresAt: number
}

export class IdentityCache {
  readonly #link: Link
  readonly #isOutOfProcess: boolean
  /** By the digest of the header fields: a token is kept nowhere. */
  readonly #entries = new Map<string, CacheEntry>()

  /** `isOutOfProcess` says that the app is in another process. */
  constructor(link: Link, isOutOfProcess: boolean) {
    this.#link = link
    this.#isOutOfProcess = isOutOfProcess
  }

  /** A promise only when the app has to be asked. Throws 'not-ready'; rejects with 'caller-unknown', 'caller-refused', 'identify-failed' and 'overloaded'. */
  identify(request: Request): Sender | Promise<Sender> {
    const rule = this.#link.identity
    if (rule === null) return anonymous
    const { headers } = request.raw
    if (!this.#isOutOfProcess) return this.#link.identify(pickHeaders(headers, rule), request)
    const key = digestOf(JSON.stringify(rule.headers.map((name) => headers[name])))
    const known = this.#entries.get(key)
    if (known !== undefined && performance.now() < known.expiresAt) return known.sender
    return this.#load(key, headers, rule)
  }

  /** Requests that come meanwhile with the same fields wait for the same answer. */
  #load(key: string, headers: IncomingHttpHeaders, rule: IdentityRule): Promise<Sender> {
    const sender = this.#link.identify(pickHeaders(headers, rule))
    const entry: CacheEntry = { sender, expiresAt: performance.now() + rule.keepMs }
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
