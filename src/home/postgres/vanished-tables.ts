/**
 * Detects that all tables of a home in PostgreSQL have vanished (see `../vanished-tables.ts`). A node never starts
 * without the tables, so only `headrace migrate` and its printed SQL need this check.
 *
 * The evidence is the *stamp*, an empty function next to the app's own tables. Schema tools leave functions alone, and
 * a reset of the app's schema removes them. An account that may not create the function creates an empty large object,
 * which needs no privilege. The stamp's comment has OIDs. A restored dump has other OIDs, so a copy that was dumped
 * without Headrace's schema counts as new.
 */
import { sqlLiteral } from '../../connections/migration-steps.ts'
import { raise, stepsRefusedSqlState } from '../../connections/postgres/migration-steps.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { nameTag } from '../../std/hash.ts'
import { bookkeepingTables, vanishedError } from '../vanished-tables.ts'
import { uncachedQuery } from './statements.ts'

const purpose = 'Lets headrace migrate notice that its tables were dropped.'

/** Apps that share a database differ in the option `headraceSchema`, and each has its own stamp. */
const stampOf = (option: unknown): string => `headrace_stamp${typeof option === 'string' ? `_${nameTag(option)}` : ''}()`
const oidSql = (stamp: string): string => `to_regprocedure(quote_ident(current_schema()) || '.${stamp}')::oid`
const objectCommentSql = (stamp: string): string =>
  `concat_ws(' ', '${purpose} ${stamp}', (select oid from pg_database where datname = current_database()), to_regnamespace(quote_ident(current_schema()))::oid)`
const isStampedSql = (stamp: string): string => `(obj_description(${oidSql(stamp)}, 'pg_proc') like '% ' || ${oidSql(stamp)}
  or exists (select from pg_description where classoid = 'pg_largeobject'::regclass and description = ${objectCommentSql(stamp)}))`

const writeStampSql = (stamp: string): string => `do $stamp$ declare object oid; begin if ${isStampedSql(stamp)} is not true then
  create or replace function ${stamp} returns void language sql set search_path = '' as '';
  execute format('comment on function ${stamp} is %L', '${purpose} OID ' || ${oidSql(stamp)});
end if;
exception when unique_violation or feature_not_supported then null;
when insufficient_privilege or invalid_schema_name then
  if not has_function_privilege('lo_create(oid)', 'execute') then
    ${raise(`The account may create neither a function nor a large object, so dropped tables would go unnoticed. Grant it CREATE on the app's schema, or EXECUTE on lo_create.`)}
  end if;
  object := lo_create(0);
  execute format('comment on large object %s is %L', object, ${objectCommentSql(stamp)});
  -- pg_dump fails on a large object that it may not read.
  execute format('grant select on large object %s to public', object);
end $stamp$;`

const lossError = (database: string): HeadraceError => vanishedError(`PostgreSQL '${database}' has lost Headrace's tables`, { database })

/** Returns PL/pgSQL that fails if there is a stamp, and the app has rows. A table that the account cannot read counts as a table with rows. */
const refusalSql = (stamp: string, database: string): string => `declare app_table record; has_rows boolean; begin
for app_table in select c.oid::regclass as name,
    has_schema_privilege(n.oid, 'usage') and has_table_privilege(c.oid, 'select') and not row_security_active(c.oid) as is_readable
  from pg_class c join pg_namespace n on n.oid = relnamespace
  where relkind = 'r' and nspname !~ '^(pg_|information_schema$)' and relname !~* ${sqlLiteral(bookkeepingTables.source)} and ${isStampedSql(stamp)}
loop
  has_rows := true;
  if app_table.is_readable then execute format('select exists (select from %s)', app_table.name) into has_rows; end if;
  if has_rows then ${raise('%', sqlLiteral(lossError(database).message))} end if;
end loop; end;`

export async function writeStamp(participant: PostgresParticipant, headraceSchema: unknown): Promise<void> {
  await participant.query([uncachedQuery(writeStampSql(stampOf(headraceSchema)))])
}

/** Throws 'tables-vanished'. Tables that were all truncated count as vanished too. */
export async function refuseVanishedHome(participant: PostgresParticipant, headraceSchema: unknown): Promise<void> {
  const hasTables = await participant.query([uncachedQuery('select 1 from headrace.headrace_meta')]).then(
    ([found]) => found?.rows.length !== 0,
    (error: unknown) => !HeadraceError.is(error) || error.code !== 'tables-missing',
  )
  if (hasTables) return
  await participant.query([uncachedQuery(`do $stamp$ ${refusalSql(stampOf(headraceSchema), participant.name)} $stamp$`)]).catch((error) => {
    throw HeadraceError.is(error) && error.details?.['sqlState'] === stepsRefusedSqlState ? lossError(participant.name) : error
  })
}

/** Returns the participant's migration, which also refuses a vanished home and writes the stamp. */
export function stampedMigration(participant: PostgresParticipant, headraceSchema: unknown): string {
  const stamp = stampOf(headraceSchema)
  return participant.migration({ beforeFirst: refusalSql(stamp, participant.name), afterSteps: `${writeStampSql(stamp)}\n` })
}
