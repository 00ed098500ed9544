/** Checks the deferred constraints before the commit, as the commit would. */
import type { PipelineStatement } from '../../../connections/postgres/pipeline.ts'
import { cachedPart } from '../system-tables/statements.ts'
import type { TriggerFacts } from './trigger-summary.ts'

const checkAll = cachedPart('set constraints all immediate')

/**
 * At a commit, the writes of a deferred trigger are deferred in turn. SET CONSTRAINTS checks them at once, and so refuses
 * a child that is inserted before its parent. After a refusal, the triggers are therefore fired one by one. If that fails
 * too, the first error counts.
 *
 * The first SET makes the enclosing savepoint remember the modes. It would not restore those that only an inner block has set.
 */
const checkWithTriggers = cachedPart(`/* the check of deferred constraints */ do $$ declare name text; begin
  set constraints all deferred;
  begin set constraints all immediate;
  exception when integrity_constraint_violation or raise_exception then
    begin
      for name in select format('%s.%I', connamespace::regnamespace, conname) from pg_constraint
        where contype = 't' and condeferred and has_schema_privilege(connamespace, 'usage') and not pg_is_other_temp_schema(connamespace)
        group by connamespace, conname order by min(oid)
      loop execute 'set constraints ' || name || ' immediate'; execute 'set constraints ' || name || ' deferred'; end loop;
      set constraints all immediate;
      return;
    exception when integrity_constraint_violation or raise_exception then null; end;
    raise;
  end;
end $$`)

export const deferredCheck = ({ hasDeferred, checkedTables }: TriggerFacts): PipelineStatement =>
  hasDeferred && checkedTables.length > 0 ? checkWithTriggers : checkAll
