/**
 * Checks the deferred constraints before the commit, as the commit would.
 *
 * At a commit, the writes of a deferred trigger are deferred in turn, but SET CONSTRAINTS checks them at once. So if such
 * a write may have fired another deferred trigger, or caused an error, the check is undone and *postponed*: only the
 * commit itself can run it. The command must then be alone in its transaction.
 */
import { failedStatements, type PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { cachedPart } from '../system-tables/statements.ts'
import { type TriggerFacts, triggerCatchesErrorsSql } from './trigger-summary.ts'
import { isOwnTrigger } from '../catalog/own-triggers.ts'

const checkAll = cachedPart('set constraints all immediate')

/**
 * PostgreSQL cannot return constraints to their initial mode, so the immediate constraints are named one by one. A
 * name that a deferred constraint of the same schema also has is left out, because it would match both.
 */
const restoreImmediateBlock = `declare names text := (select string_agg(name, ', ') from (
  select format('%s.%I', connamespace::regnamespace, conname) as name from pg_constraint
  where condeferrable and has_schema_privilege(connamespace, 'usage') and not pg_is_other_temp_schema(connamespace)
  group by connamespace, conname having not bool_or(condeferred)) as immediate);
begin if names is not null then execute 'set constraints ' || names || ' immediate'; end if; end`
export const restoreImmediate = cachedPart(`do $$ ${restoreImmediateBlock} $$`)

/** Counts the writes that fire the deferrable triggers which meet the condition, even those that were undone. The bits of `tgtype` are the events. */
const writeCount = (condition: string): string => `(select case when not current_setting('track_counts')::boolean then random() else
    sum((events & 4) * pg_stat_get_xact_tuples_inserted(tgrelid) + (events & 8) * pg_stat_get_xact_tuples_deleted(tgrelid)
      + (events & 16) * pg_stat_get_xact_tuples_updated(tgrelid)) end
  from (select tgrelid, bit_or(tgtype) as events from pg_trigger where tgdeferrable and ${condition} group by tgrelid) as watched)`
const [ownWrites, allWrites] = [writeCount(isOwnTrigger), writeCount('true')]

/** A shared advisory lock marks a postponed check, because RESET ALL would clear a setting. The setting only saves work. */
const markKey = 1_751_474_532
const isPostponed = `exists (select from pg_locks
  where locktype = 'advisory' and pid = pg_backend_pid() and (classid, objid, objsubid) = (0, ${markKey}, 1))`

/** The first SET makes the enclosing savepoint remember the modes. It would not restore those that only an inner block has set. */
const checkWithTriggers = (refusesToPostpone: boolean): PipelineStatement =>
  cachedPart(`/* the check of deferred constraints */ do $check$ declare own float8; total float8; is_refused boolean := ${refusesToPostpone}; begin
  if (case current_setting('headrace.postponed', true) when 'on' then true when '' then ${isPostponed} end) then return; end if;
  set constraints all deferred;
  own := ${ownWrites}; total := ${allWrites};
  begin
    set constraints all immediate;
    if own is not distinct from ${ownWrites} then
      if total is not distinct from ${allWrites} then return; elsif not ${triggerCatchesErrorsSql} then return; end if;
    end if;
    is_refused := is_refused or exists (select from pg_class where relnamespace = pg_my_temp_schema());
    raise sqlstate 'HR001';
  exception when others then
    if sqlstate <> 'HR001' and (sqlstate ~ '^(40|5)' or is_refused or total is not distinct from ${allWrites}) then raise; end if;
  end;
  if is_refused then raise feature_not_supported using
    message = 'A deferred trigger writes a table that has a deferred trigger or constraint, and may depend on a setting, a temporary table or currval. Make the trigger immediate';
  end if;
  ${restoreImmediateBlock};
  perform pg_advisory_xact_lock_shared(${markKey}), set_config('headrace.postponed', 'on', true);
end $check$`)
const [postponingCheck, refusingCheck] = [checkWithTriggers(false), checkWithTriggers(true)]

/**
 * Settings and temporary tables end before the commit, and undoing a check does not restore the last ids. So a check
 * that may need them is refused instead of being postponed.
 */
export function deferredCheck(facts: TriggerFacts, hasSetting = false): PipelineStatement {
  if (!facts.hasOwnDeferrable) return checkAll
  return hasSetting || facts.changesSettings || facts.readsLastId ? refusingCheck : postponingCheck
}

/** Explains the error if the server has stopped deferred triggers that were not waiting for a row. */
export function explainSlowTriggers(error: unknown, timeoutMs: number): unknown {
  if (!HeadraceError.is(error) || error.code !== 'engine-timeout' || error.details?.['lockedTable'] !== undefined) return error
  const text = failedStatements.get(error.cause as object)?.text ?? ''
  if (![checkAll, postponingCheck, refusingCheck].some((check) => check.text === text) && !text.startsWith('prepare transaction'))
    return error
  const message = `PostgreSQL '${error.details?.['database']}' did not finish the deferred triggers and constraints within statementTimeoutMs (${timeoutMs} ms). Make them faster, or raise that limit.`
  return new HeadraceError(error.code, message, { details: { ...error.details, slowTriggers: true }, cause: error.cause })
}

/** Returns `is_postponed`. */
export const postponedQuery: PipelineStatement = { ...cachedPart(`select ${isPostponed} as is_postponed`), rows: true }

export const postponedGuard: PipelineStatement = {
  ...cachedPart(
    `select (case when ${isPostponed} then 'a command whose deferred triggers fire others must commit alone' else '1' end)::int`,
  ),
  rows: true,
}
