/**
 * Remembers which kinds of triggers a database has, so that the end of a command costs no statement where none can
 * matter. PostgreSQL implements every deferrable constraint as a trigger. The summary is read again together with a
 * write, so a migration is noticed within `maxAgeMs`. Commands with `tables` notice it at once (`catalog/table-version.ts`).
 */
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { setConfigPattern, settingExpressionsSql, settingSourcePattern } from './setting-statements.ts'

const maxAgeMs = 5_000

/** A standard SQL body has no `prosrc`, and printing it would lock its tables. Its parsed form lists a constant's bytes. */
const sourceSql = `case when prosrc <> '' then prosrc when to_jsonb(p) ->> 'prosqlbody' like ${setConfigPattern} then
  case when to_jsonb(p) ->> 'prosqlbody' like '%${Buffer.from('search_path').join(' ')}%' then 'set_config search_path' else 'set_config' end end`

/** Defines `setter`: the user's functions that change a setting, themselves or through other functions. */
const withSetters = String.raw`with recursive setter (oid, proname, sets_path) as (
  select oid, proname, source ~* 'search_path|set +(local +)?schema'
  from (select oid, proname, ${sourceSql} as source from pg_proc p where oid >= 16384 offset 0) as own where source ~* ${settingSourcePattern}
  union select p.oid, p.proname, sets_path from pg_proc p join setter s on p.oid >= 16384 and case
    when prosrc = '' then exists (select from pg_depend where classid = 'pg_proc'::regclass and objid = p.oid and refobjid = s.oid)
    when strpos(lower(prosrc), lower(s.proname)) > 0 then prosrc ~* ('\m' || regexp_replace(s.proname, '\W', '.', 'g') || '"?\s*\(') end)`

/** True if a trigger, or a default, check, policy, domain or rule, calls the setter. */
const isCalledByWrites = `exists (select from pg_depend where refclassid = 'pg_proc'::regclass and refobjid = setter.oid
  and (classid = any('{pg_trigger,pg_attrdef,pg_constraint,pg_policy,pg_type}'::regclass[])
    or classid = 'pg_rewrite'::regclass and exists (select from pg_rewrite r where r.oid = objid and ev_type <> '1')))`

const summaryQuery: PipelineStatement = {
  text: `select coalesce(bool_or(tginitdeferred), false) as has_deferred,
  coalesce(bool_or(tgdeferrable and not tginitdeferred), false) as has_immediate,
  case when bool_or(not tgisinternal) then exists (${withSetters} select from setter)
    else exists (${withSetters} select from setter where ${isCalledByWrites}) end
    or exists (${settingExpressionsSql}) as changes_settings,
  exists (${withSetters} select from setter where sets_path and ${isCalledByWrites}) as changes_path,
  json_agg((select lower(relname) from pg_class where oid = tgrelid))
    filter (where tgconstraint <> 0 and (not tgisinternal or tgconstrrelid = 0))::text as checked_tables
from pg_trigger`,
  values: [],
  cacheable: false,
  rows: true,
}

export class TriggerSummary {
  /** True if a constraint is INITIALLY DEFERRED, or if that is not known yet. */
  hasDeferred = true
  /** True if a constraint is DEFERRABLE INITIALLY IMMEDIATE, or if that is not known yet. */
  hasImmediate = true
  /** True if a function changes a setting, and a trigger or a table's expression may call it. */
  changesSettings = false
  /** True if a trigger or a table's expression may set the search path. */
  changesPath = false
  /** The tables with a constraint trigger, or with a deferrable unique or exclusion constraint, in lower case. */
  checkedTables: readonly string[] = []
  #readAt = Number.NEGATIVE_INFINITY

  /** Returns the statement whose result must be passed to `update`, or null if the summary is recent. */
  get dueQuery(): PipelineStatement | null {
    return performance.now() - this.#readAt < maxAgeMs ? null : summaryQuery
  }

  /** Assumes that every kind of deferrable constraint exists, until the summary has been read again. */
  invalidate(): void {
    this.hasDeferred = true
    this.hasImmediate = true
    this.#readAt = Number.NEGATIVE_INFINITY
  }

  update({ rows: [row] }: Result): void {
    if (row === undefined) return
    this.hasDeferred = row['has_deferred'] === true
    this.hasImmediate = row['has_immediate'] === true
    this.changesSettings = row['changes_settings'] === true
    this.changesPath = row['changes_path'] === true
    this.checkedTables = [...new Set(JSON.parse(String(row['checked_tables'] ?? '[]')) as string[])]
    this.#readAt = performance.now()
  }
}
