/**
 * Warns of an invalidation that looks like a pattern. It cannot be refused: a star is
 * a character like any other, and only another process may have that key, or none just now.
 */
import { escapeForDisplay } from '../std/text/escape.ts'
import type { Change } from './contract.ts'
import type { LocalState } from './local-state.ts'

/** Names that one namespace warns of. */
const warningsMax = 10

export class WildcardWarnings {
  readonly #warned = new Set<string>()

  /** Before the change is applied. */
  check({ kind, name }: Change, local: LocalState): void {
    if (!name.includes('*') || this.#warned.size >= warningsMax || this.#warned.has(name)) return
    if (kind === 'key' ? local.index.has(name) || local.flights.isLoading(name) : local.tags.has(name)) return
    this.#warned.add(name)
    const message = `The cache does not support patterns. ${JSON.stringify(name)} invalidates only the ${kind} of exactly that name, and this process has no such ${kind} in the namespace '${local.namespace}'. To drop many keys, give them one tag and call invalidateTag(), or clear() their namespace.`
    process.emitWarning(escapeForDisplay(message), { code: 'HEADRACE_CACHE_PATTERN' })
  }
}
