/**
 * Remembers which functions can change a setting, themselves or through the functions that they call. A name stands for
 * all functions of that name, in any schema. It is looked up again after `maxAgeMs`. Until then, a *probe* that follows the
 * caller's statement notices a migration.
 */
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import type { Row } from '../../contract.ts'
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
select root, json_agg(distinct name) filter (where p.oid >= 16384)::text as names,
  (select sum(xmin::text::bigint) from pg_proc where oid >= 16384 and proname = any(array_agg(name)))::text as version,
  bool_or(regexp_replace(${source}, ${tuning}, '', 'gi') ~* ${settingSourcePattern}
    or (prolang in (12, 13) and provolatile = 'v' and proname ~ '^set_')) as changes_settings
from reached join pg_proc p on proname = name group by root`

const probeSql = `select bool_and(version is not distinct from (select sum(xmin::text::bigint)::text from pg_catalog.pg_proc
  where oid >= 16384 and proname = any(array(select json_array_elements_text(names::json)::name)))) as is_current
from json_to_recordset($1::json) as lookup (names text, version text)`

interface Lookup {
  readonly startedAt: number
  /** A row for each name of the lookup that exists. Null if the lookup has failed. */
  readonly found: Promise<readonly Row[] | null>
}

export interface Verdict {
  /** True if one of the functions can change a setting, or if the lookup has failed. */
  readonly changesSettings: boolean
  /** Returns `is_current`. Null if no migration can make the verdict harmful. */
  readonly probe: PipelineStatement | null
}

export class SettingFunctions {
  readonly #read: (statement: PipelineStatement) => Promise<Result>
  readonly #lookups = new Map<string, Lookup>()

  constructor(read: (statement: PipelineStatement) => Promise<Result>) {
    this.#read = read
  }

  async verdictOn(names: readonly string[]): Promise<Verdict> {
    if (this.#lookups.size > namesMax) this.#lookups.clear()
    const startedAt = performance.now()
    const due = names.filter((name) => startedAt - (this.#lookups.get(name)?.startedAt ?? Number.NEGATIVE_INFINITY) >= maxAgeMs)
    if (due.length > 0) {
      const result = this.#read({ text: lookupSql, values: [JSON.stringify(due)], cacheable: false, rows: true })
      const found = result.then(({ rows }) => rows).catch(() => null)
      for (const name of due) this.#lookups.set(name, { startedAt, found })
    }
    const lookups = await Promise.all(names.map(async (name) => this.#lookups.get(name)?.found ?? null))
    const rows = lookups.flatMap((found, index) => found?.filter(({ root }) => root === names[index]) ?? [])
    if (lookups.includes(null) || rows.some((row) => row['changes_settings'] === true)) return { changesSettings: true, probe: null }
    const own = rows.filter(({ version }) => version !== null)
    const probe: PipelineStatement = { text: probeSql, values: [JSON.stringify(own)], cacheable: false, rows: true, isAuxiliary: true }
    return { changesSettings: false, probe: own.length === 0 ? null : probe }
  }

  /** Call this when a probe or a statement has failed. A missing function may be created in a moment. */
  invalidate(names: readonly string[]): void {
    for (const name of names) this.#lookups.delete(name)
  }
}
