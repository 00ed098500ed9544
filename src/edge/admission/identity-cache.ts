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
import type { Request } from '../routes/exchange.ts'

/** Answers that are kept at once, and calls that are under way; the oldest goes first. */
const sendersMax = 20_000

/** Everybody, to an app that does not ask who is calling. */
const anybody: Sender = Object.freeze({ tenant: 'default', caller: '' })

interface Kept {
  sender: Sender | Promise<Sender>
  /** On the monotonic clock. */
  until: number
}

export class Senders {
  readonly #link: Link
  readonly #apart: boolean
  /** By the digest of the header fields: a token is kept nowhere. */
  readonly #kept = new Map<string, Kept>()

  /** `apart` says that the app is in another process. */
  constructor(link: Link, apart: boolean) {
    this.#link = link
    this.#apart = apart
  }

  /** A promise only when the app has to be asked. Throws 'not-ready'; rejects with 'caller-unknown', 'caller-refused', 'identify-failed' and 'overloaded'. */
  of(request: Request): Sender | Promise<Sender> {
    const rule = this.#link.identity
    if (rule === null) return anybody
    const { headers } = request.raw
    if (!this.#apart) return this.#link.identify(fieldsOf(headers, rule), request)
    const key = digestOf(JSON.stringify(rule.headers.map((name) => headers[name])))
    const known = this.#kept.get(key)
    if (known !== undefined && performance.now() < known.until) return known.sender
    return this.#ask(key, headers, rule)
  }

  /** Requests that come meanwhile with the same fields wait for the same answer. */
  #ask(key: string, headers: IncomingHttpHeaders, rule: IdentityRule): Promise<Sender> {
    const sender = this.#link.identify(fieldsOf(headers, rule))
    const kept: Kept = { sender, until: performance.now() + rule.keepMs }
    this.#kept.delete(key)
    this.#kept.set(key, kept)
    const [oldest = key] = this.#kept.keys()
    if (this.#kept.size > sendersMax) this.#kept.delete(oldest)
    sender.then(
      (known) => {
        kept.sender = known
      },
      () => {
        if (this.#kept.get(key) === kept) this.#kept.delete(key)
      },
    )
    return sender
  }
}

function fieldsOf(headers: IncomingHttpHeaders, { headers: names }: IdentityRule): Record<string, string> {
  const fields: Record<string, string> = {}
  for (const name of names) if (headers[name] !== undefined) fields[name] = String(headers[name])
  return fields
}
