/**
 * Remembers which kinds of triggers a database has, so that the end of a command costs no statement where none can
 * matter. PostgreSQL implements every deferrable constraint as a trigger. The summary is read again together with a
 * write, so a migration is noticed within `maxAgeMs`. Commands with `tables` notice it at once (`catalog/table-version.ts`).
 */
import type { PipelineStatement, Result } from '../../../connections/postgres/pipeline.ts'
import { settingSourcePattern } from './setting-statements.ts'

const maxAgeMs = 5_000

/** The user's functions that change a setting. A function with a standard SQL body has no `prosrc`. */
const settersSql = `select * from (select oid, proname, case when prosrc = '' then pg_get_functiondef(oid) else prosrc end as source
  from pg_proc where oid >= 16384 and prokind <> 'a' offset 0) as own where source ~* ${settingSourcePattern}`

/** Finds the triggers whose function sets the search path, or mentions a function that does. */
const pathTriggersSql = `with recursive setter as (
    select oid, proname from (${settersSql}) as direct where source ~* 'search_path|set +(local +)?schema'
    union select p.oid, p.proname from pg_proc p join setter s on p.oid >= 16384 and strpos(lower(p.prosrc), lower(s.proname)) > 0)
  select from setter join pg_trigger t on t.tgfoid = setter.oid`

const isInExpression = `exists (select from pg_depend where refclassid = 'pg_proc'::regclass and refobjid = setter.oid
  and classid in ('pg_attrdef'::regclass, 'pg_constraint'::regclass, 'pg_policy'::regclass))`

const summaryQuery: PipelineStatement = {
  text: `select coalesce(bool_or(tginitdeferred), false) as has_deferred,
  coalesce(bool_or(tgdeferrable and not tginitdeferred), false) as has_immediate,
  case when bool_or(not tgisinternal) then exists (${settersSql})
    else exists (select from (${settersSql}) as setter where ${isInExpression}) end as changes_settings,
  case when bool_or(not tgisinternal) then exists (${pathTriggersSql}) else false end as changes_path,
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
  /** True if a trigger may set the search path. */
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
