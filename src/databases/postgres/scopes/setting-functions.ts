/**
 * Remembers which functions can change a setting, themselves or through the functions that they call. A name stands for
 * all functions of that name, in any schema. It is looked up again after `maxAgeMs`, so that a migration is noticed.
 */
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { settingSourcePattern } from './setting-statements.ts'

const maxAgeMs = 5_000
const namesMax = 1_000

/** `prosrc` is empty for a body in standard SQL. A function in C has no source, so only its name can tell. */
const source = "case when p.oid < 16384 then '' when prosrc = '' then pg_get_functiondef(p.oid) else prosrc end"
/** A setting that only tunes execution cannot change what a later read returns, so its function need not run again. */
const tuning = String.raw`'\m(re)?set\s+(local\s+)?(work_mem|enable_\w+|jit\w*|\w+_cost|\w+_timeout|max_parallel_\w+|plan_cache_mode)\M'`
const lookupSql = String.raw`with recursive reached (root, name) as (
  select root, root::name collate "C" from unnest(array(select json_array_elements_text($1::json))) as root
  union select root, coalesce(found[1], lower(found[2]))::name from reached join pg_proc p on proname = name,
    regexp_matches(${source}, '(?:"([^"]+)"|(\w+))\s*\(', 'g') as found
)
select root from reached join pg_proc p on proname = name group by root
having bool_or(regexp_replace(${source}, ${tuning}, '', 'gi') ~* ${settingSourcePattern}
  or (prolang in (12, 13) and provolatile = 'v' and proname ~ '^set_'))`

interface Lookup {
  readonly startedAt: number
  /** The names of the lookup that can change a setting. */
  readonly found: Promise<ReadonlySet<unknown>>
}

export class SettingFunctions {
  readonly #read: (statement: PipelineStatement) => Promise<Result>
  readonly #lookups = new Map<string, Lookup>()

  constructor(read: (statement: PipelineStatement) => Promise<Result>) {
    this.#read = read
  }

  /** Resolves with true if one of the functions can change a setting, or if the lookup has failed. */
  async includesAny(names: readonly string[]): Promise<boolean> {
    if (this.#lookups.size > namesMax) this.#lookups.clear()
    const startedAt = performance.now()
    const due = names.filter((name) => startedAt - (this.#lookups.get(name)?.startedAt ?? Number.NEGATIVE_INFINITY) >= maxAgeMs)
    if (due.length > 0) {
      const result = this.#read({ text: lookupSql, values: [JSON.stringify(due)], cacheable: false, rows: true })
      const found = result.then(({ rows }) => new Set(rows.map(({ root }) => root))).catch(() => new Set(due))
      for (const name of due) this.#lookups.set(name, { startedAt, found })
    }
    return (await Promise.all(names.map(async (name) => (await this.#lookups.get(name)?.found)?.has(name)))).includes(true)
  }

  /** Call this when a statement has failed. Its function may be missing, and be created in a moment. */
  invalidate(names: readonly string[]): void {
    for (const name of names) this.#lookups.delete(name)
  }
}
