/**
 * Remembers which kinds of triggers a database has, so that the end of a command costs no statement where none can
 * matter. PostgreSQL implements every deferrable constraint as a trigger.
 *
 * A migration may outdate these *facts* at any time. So a batch that has relied on them commits with a *guard*: a
 * statement that fails if the facts miss something. Its error contains the current facts, with which the batch runs again.
 */
import { versionCheck } from '../../../connections/postgres/errors.ts'
import { failedStatements, type PipelineStatement, type Result } from '../../../connections/postgres/pipeline.ts'
import type { Row } from '../../contract.ts'
import { rowVersions } from '../catalog/table-version.ts'
import { literal } from '../methods/values.ts'
import { lastIdFunctions, readsLastIdSql, viewCalls } from './last-ids.ts'
import { setConfigPattern, settingExpressionsSql, settingSourcePattern } from './setting-statements.ts'
import { isOwnTrigger } from '../catalog/own-triggers.ts'

/** The facts are read again after this time, so that a dropped trigger stops costing statements. */
const maxAgeMs = 5_000

/** A standard SQL body has no `prosrc`, and printing it would lock its tables. */
const isSetter = `case when prosrc <> '' then prosrc ~* ${settingSourcePattern} else to_jsonb(p) ->> 'prosqlbody' like ${setConfigPattern} end`

const writingBuiltIns =
  'pg_notify|lo_(put|unlink|create?|from_bytea|import|truncate)|lowrite|ts_stat|ts_rewrite|query_to_xml|query_to_xml_and_xmlschema'

/** LIKE patterns for a parsed expression that calls one of these functions. */
const writingBuiltInCalls = `array(select '%:funcid ' || oid || ' %' from pg_proc where oid < 16384 and proname ~ '^(${writingBuiltIns})$')`

/** Only a volatile function can write, but any function can call one. In a standard SQL body, the command types 2 to 5 are the writes. */
const isWriter = String.raw`case when prosrc = ''
  then to_jsonb(p) ->> 'prosqlbody' ~ ':commandType [2-5] ' or to_jsonb(p) ->> 'prosqlbody' like any(${writingBuiltInCalls})
  else prosrc ~* '\m(execute|${writingBuiltIns})\M' or provolatile = 'v'
    and prosrc ~* '\m(insert|delete|merge|truncate|notify|refresh|copy|create|alter|drop|grant|revoke)\M|\mupdate\M.*\mset\M' end`

/**
 * The planner expects an array to have ten elements. With an estimate from the table, it would compile these queries
 * (`jit`), which takes seconds.
 */
const isOwnFunction = 'p.oid = any(array(select oid from pg_proc where oid >= 16384))'

/** A name is called if a parenthesis follows it, perhaps after a comment. `row.name` is a call too. The server cuts a long name. */
const callPattern = String.raw`'(?<!\w)%1$s"?\s*(\(|/\*|--)|\.\s*"?%1$s(?!\w)'`

/** Defines `reaching`: the user's functions that meet the condition, and those that call them, even through other functions. */
const withReaching = (condition: string): string => String.raw`with recursive own as (
  select oid, replace(proname, '"', '""') as proname, prosrc, ${condition} as is_match,
    array(select refobjid from pg_depend where classid = 'pg_proc'::regclass and objid = p.oid) as callees
  from pg_proc p where ${isOwnFunction}
), reaching (oid, proname) as (
  select oid, proname from own where is_match
  union select p.oid, p.proname from own p join reaching s on case when s.oid = any(callees) then true
    when strpos(lower(prosrc), lower(s.proname)) > 0
      then octet_length(s.proname) >= 60 or prosrc ~* format(${callPattern}, regexp_replace(s.proname, '\W', '.', 'g')) end)`

/** Includes the functions of all operators and casts, which any expression may use. */
const calledBy = (catalogs: string): string =>
  `array(select refobjid from pg_depend where refclassid = 'pg_proc'::regclass and classid = any('{${catalogs},pg_operator,pg_cast}'::regclass[]))`

const hasOwnTriggers = `exists (select from pg_trigger where ${isOwnTrigger})`
const setConfigId = "'pg_catalog.set_config'::regproc::oid"
const hasSettingView = viewCalls([setConfigId])

/** A view that reads a last id counts too, so that the views are usually searched only once. */
export const changesSettingsSql = (mayBeView = 'true'): string => `(exists (${withReaching(isSetter)} select from reaching
    where ${hasOwnTriggers} or oid = any(${calledBy('pg_attrdef,pg_constraint,pg_policy,pg_type,pg_rewrite')}))
  or exists (${settingExpressionsSql}) or case when ${mayBeView} then ${viewCalls([setConfigId, ...lastIdFunctions])} else false end)`

const callsWritingBuiltIn = `exists (select from (select concat(polqual, polwithcheck) from pg_policy
    union all select ev_action::text from pg_rewrite where oid = any(array(select oid from pg_rewrite where oid >= 16384))) as expression (tree)
  where tree like any(${writingBuiltInCalls}))`

/** True if a policy or a view writes, or changes a setting. A policy may reach any of them, through a subquery or a function. A domain's check counts too. */
export const readHasEffectsSql = `(exists (${withReaching(`(${isSetter} or ${isWriter})`)} select from reaching
    where oid = any(${calledBy('pg_policy,pg_rewrite,pg_constraint')}))
  or exists (select from pg_policy where concat(polqual, polwithcheck) like ${setConfigPattern}) or ${hasSettingView}
  or ${callsWritingBuiltIn})`

/** The OID of `nextval` is 1574. */
const sequenceFunctionIds = ['1574', ...lastIdFunctions].join('|')

/** True for a function that names a table or a view, or may do so in quotes or in a statement that it builds, or that uses a sequence. */
const usesRows = String.raw`(case when prosrc = '' then to_jsonb(p) ->> 'prosqlbody' ~ ':rtekind 0 |:funcid (${sequenceFunctionIds}) '
  when prolang not in (select oid from pg_language where lanname in ('sql', 'plpgsql')) then prolang not in (12, 13)
  else prosrc ~* '"|\m(execute|nextval|currval|lastval|last_value)\M' or exists (select from regexp_split_to_table(lower(prosrc), '[^\w$]+') as word
    where (select true from pg_class where relname = word::name and relkind in ('r', 'p', 'v', 'm', 'f') limit 1)) end)`

/** True if a trigger may catch an error. Only PL/pgSQL's way to do so is known. */
export const triggerCatchesErrorsSql = `exists (${withReaching(
  String.raw`(prosrc ~* '\mexception(\s|--[^\n]*|/\*.*\*/)+when\M' or prolang not in (12, 13, 14, (select oid from pg_language where lanname = 'plpgsql')))`,
)} select from reaching where oid in (select tgfoid from pg_trigger))`

/** An array with the user's functions that may read or write rows. */
export const rowUsersSql = `array(${withReaching(usesRows)} select oid from reaching)`

/** Changes whenever `changesSettingsSql` or `readsLastIdSql` may give another result, and is much cheaper. */
const settingsVersionSql = `concat_ws(' ', ${hasOwnTriggers},
  ${['pg_proc', 'pg_attrdef', 'pg_policy', 'pg_rewrite'].map((catalog) => rowVersions(catalog, 'oid >= 16384')).join()},
  ${rowVersions('pg_trigger', 'tgqual is not null')}, ${rowVersions('pg_constraint', "contype = 'c'")}, ${rowVersions('pg_type', "oid >= 16384 and typtype = 'd'")})`

const viewsVersionSql = `concat(${rowVersions('pg_rewrite', 'oid >= 16384')})`

const isImmediate = 'tgdeferrable and not tginitdeferred'
const isOwnDeferrable = `tgdeferrable and ${isOwnTrigger}`
const checkedTableIds = `select distinct tgrelid from pg_trigger where tgconstraint <> 0 and (${isOwnTrigger} or tgconstrrelid = 0)`
const checkedTablesSql = `(select coalesce(jsonb_agg(distinct lower(relname)), '[]') from pg_class where oid = any(array(${checkedTableIds})))`

/** Returns `written`, which changes whenever the transaction writes one of the `checkedTables`, or always if the server does not count. */
export const checkedWritesSql = `select (case when not current_setting('track_counts')::boolean then random() else
  sum(pg_stat_get_xact_tuples_inserted(tgrelid) + pg_stat_get_xact_tuples_updated(tgrelid) + pg_stat_get_xact_tuples_deleted(tgrelid))
  end)::text as written from (${checkedTableIds}) as checked`

/** Searches the functions and views only if they have changed since the `known` facts were read. */
function factsSql(known: TriggerFacts): string {
  const ifChanged = (value: boolean, sql: string): string =>
    `case when version = ${literal(known.settingsVersion)} then ${value} else ${sql} end`
  return `select coalesce(bool_or(tginitdeferred), false) as has_deferred, coalesce(bool_or(${isImmediate}), false) as has_immediate,
  coalesce(bool_or(${isOwnDeferrable}), false) as has_own_deferrable,
  bool_or(changes) as changes_settings, bool_or(reads) as reads_last_id, min(version) as settings_version,
  ${viewsVersionSql} as views_version, ${checkedTablesSql}::text as checked_tables
from (select *, ${ifChanged(known.readsLastId, readsLastIdSql('changes'))} as reads
  from (select *, ${ifChanged(known.changesSettings, changesSettingsSql())} as changes
    from (select ${settingsVersionSql} as version offset 0) as versioned offset 0) as searched offset 0) as found
left join pg_trigger on tgdeferrable`
}

export interface TriggerFacts {
  /** True if a constraint is INITIALLY DEFERRED, or if that is not known yet. */
  readonly hasDeferred: boolean
  /** True if a constraint is DEFERRABLE INITIALLY IMMEDIATE, or if that is not known yet. */
  readonly hasImmediate: boolean
  /** True if a constraint trigger is deferrable. */
  readonly hasOwnDeferrable: boolean
  /** True if a function changes a setting, and a trigger, a view or a table's expression may call it. */
  readonly changesSettings: boolean
  /** See `last-ids.ts`. */
  readonly readsLastId: boolean
  readonly settingsVersion: string
  readonly viewsVersion: string
  /** The tables with a constraint trigger, or with a deferrable unique or exclusion constraint, in lower case. */
  readonly checkedTables: readonly string[]
}

/** Builds the guard for these facts. It covers `checkedTables` only on request, because every new table may extend that list. */
export function guardSql(facts: TriggerFacts, coversCheckedTables: boolean): string {
  const { hasDeferred, hasImmediate, changesSettings, readsLastId, settingsVersion, checkedTables } = facts
  const isUnexpected = `${hasDeferred ? 'false' : 'tginitdeferred'} or ${hasImmediate ? 'false' : isImmediate}
    or ${facts.hasOwnDeferrable ? 'false' : isOwnDeferrable}`
  const conditions = [`not exists (select from pg_trigger where ${isUnexpected})`]
  if (coversCheckedTables) conditions.push(`${checkedTablesSql} <@ ${literal(JSON.stringify(checkedTables))}::jsonb`)
  const hasNewView = `${viewsVersionSql} <> ${literal(facts.viewsVersion)}`
  const denied = [
    ...(changesSettings ? [] : [changesSettingsSql(hasNewView)]),
    ...(readsLastId ? [] : [readsLastIdSql(changesSettings ? hasNewView : 'false')]),
  ]
  if (denied.length > 0)
    conditions.push(`case when ${settingsVersionSql} = ${literal(settingsVersion)} then true else not (${denied.join(' or ')}) end`)
  return `${versionCheck} ${conditions.join(' and ')} then '1' else (select to_json(facts)::text from (${factsSql(facts)}) as facts) end)::int`
}

export class TriggerSummary {
  facts: TriggerFacts = {
    hasDeferred: true,
    hasImmediate: true,
    hasOwnDeferrable: false,
    changesSettings: false,
    readsLastId: false,
    settingsVersion: '',
    viewsVersion: '?',
    checkedTables: [],
  }
  /** True once a statement of the app has read a last id. */
  hasReadLastId = false
  #readAt = Number.NEGATIVE_INFINITY

  /** The statement that reads the facts. Its sender must call `onResult`. */
  get query(): PipelineStatement & { onResult(result: Result): void } {
    const onResult = ({ rows: [row] }: Result): void => (row === undefined ? undefined : this.#update(row))
    return { text: factsSql(this.facts), values: [], cacheable: false, rows: true, onResult }
  }

  get isDue(): boolean {
    return performance.now() - this.#readAt >= maxAgeMs
  }

  get discardsLastIds(): boolean {
    return this.hasReadLastId || this.facts.readsLastId
  }

  /** Assumes that every kind of deferrable constraint exists, until the facts have been read again. */
  invalidate(): void {
    this.facts = { ...this.facts, hasDeferred: true, hasImmediate: true }
    this.#readAt = Number.NEGATIVE_INFINITY
  }

  /** If a guard has failed, adopts the facts from its error. Another read would miss what the failed batch itself has created. */
  recordFailure(error: unknown, guards: readonly PipelineStatement[]): void {
    const cause = (error as Error | undefined)?.cause as (Error & { code?: unknown }) | undefined
    // The error of any other statement may repeat a command's input.
    if (cause?.code !== '22P02' || !guards.includes(failedStatements.get(cause) as PipelineStatement)) return
    const [json] = /\{.*\}/s.exec(cause.message) ?? []
    if (json !== undefined) this.#update(JSON.parse(json) as Row)
  }

  #update(row: Row): void {
    this.facts = {
      hasDeferred: row['has_deferred'] === true,
      hasImmediate: row['has_immediate'] === true,
      hasOwnDeferrable: row['has_own_deferrable'] === true,
      changesSettings: row['changes_settings'] === true,
      readsLastId: row['reads_last_id'] === true,
      settingsVersion: String(row['settings_version']),
      viewsVersion: String(row['views_version']),
      checkedTables: JSON.parse(String(row['checked_tables'] ?? '[]')) as string[],
    }
    this.#readAt = performance.now()
  }
}
