/**
 * Warns about an invalidation whose key or tag looks like a wildcard pattern. Such an invalidation cannot be rejected,
 * because `*` is a valid character in a key. The key may be cached only in another process, or nowhere at the moment.
 */
import { escapeForDisplay } from '../../std/text/escape.ts'
import type { Change } from './contract.ts'
import type { LocalState } from './local-namespace-state.ts'

/** The maximum number of distinct keys and tags that one namespace warns about. */
const warningsMax = 10

export class WildcardWarnings {
  readonly #warned = new Set<string>()

  /**
   * Warns if an invalidated key or tag looks like a wildcard pattern. Call this before the invalidation is applied,
   * because it checks whether the key or tag is still cached.
   */
  check({ kind, name }: Change, local: LocalState): void {
    if (!name.includes('*') || this.#warned.size >= warningsMax || this.#warned.has(name)) return
    if (kind === 'key' ? local.index.has(name) || local.flights.underWay(name) : local.tags.has(name)) return
    this.#warned.add(name)
    const message = `The cache does not support patterns. ${JSON.stringify(name)} invalidates only the ${kind} of exactly that name, and this process has no such ${kind} in the namespace '${local.namespace}'. To drop many keys, give them one tag and call invalidateTag(), or clear() their namespace.`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CACHE_PATTERN' })
  }
}
