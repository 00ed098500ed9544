/** Tells whether the results of live queries are stale, in the process that caches and watches them. */
import type { Definition } from '../../app/definition.ts'
import { tagKeyPrefix } from '../../home/cluster-contract.ts'
import type { LoadedBody } from '../../watch/contract.ts'
import { ChangeHistory } from './change-history.ts'
import { liveTablesOf } from './live-tables.ts'
import { changeIn, type Read, type Tag, tableTagOf } from './tags.ts'
import { WatchedReads } from './watched-reads.ts'

/** The memory that one tag of a watched result takes in `WatchedReads`. */
const bytesPerTag = 200

export interface LiveResult {
  readonly body: string
  readonly reads: readonly Read[]
  /** The version of `ChangeHistory` when the load began. */
  readonly version: number
}

export class LiveResults {
  readonly #tables: readonly Tag[]
  readonly #history = new ChangeHistory()
  readonly #watched = new WatchedReads()
  /** The last version at which a result was current. The history cannot tell which values were written together. */
  readonly #checkedAt = new WeakMap<LiveResult, number>()

  constructor(queries: Definition['queries']) {
    this.#tables = liveTablesOf(queries).map(tableTagOf)
  }

  get version(): number {
    return this.#history.version
  }

  /** Applies the tags among these invalidated keys, and returns the other keys. */
  invalidate(keys: ReadonlySet<string>): ReadonlySet<string> {
    const tagKeys: string[] = []
    for (const key of keys) if (key.startsWith(tagKeyPrefix)) tagKeys.push(key)
    if (tagKeys.length === 0) return keys
    const change = changeIn(tagKeys, this.#tables)
    if (change.tables.size > 0) {
      this.#history.add(change)
      this.#watched.notify(change)
    }
    return new Set([...keys].filter((key) => !key.startsWith(tagKeyPrefix)))
  }

  /** `load` must resolve with the text that `QueryMessage.withReads` asks for. */
  async load(load: () => Promise<string>): Promise<LiveResult> {
    const { version } = this
    const text = await load()
    const end = text.indexOf('\n')
    return { version, reads: JSON.parse(text.slice(0, end)) as Read[], body: text.slice(end + 1) }
  }

  isStale(result: LiveResult): boolean {
    if (this.#history.hasChanged(result.reads, this.#checkedAt.get(result) ?? result.version)) return true
    this.#checkedAt.set(result, this.version)
    return false
  }

  forWatchers(result: LiveResult): LoadedBody {
    const { body, reads } = result
    const watch = (onChange: () => void) => (this.isStale(result) ? null : this.#watched.watch(reads, onChange))
    return { body, reads: { bytes: bytesPerTag * reads.flat(3).length, watch } }
  }
}
