/** Defines Headrace's own tables in PostgreSQL, including the tables of home, as migration steps (`connections/migration-steps.ts`). */
import { defaultSchema, nameLiteral, type TableGroup, schemasFor } from '../../../connections/postgres/schema.ts'
import { createSchemaSql, postgresScript, raise, stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { sqlLiteral, type Tables, type VersionRecord } from '../../../connections/migration-steps.ts'
import { claimGidOf, claimPrefix } from '../../sql/ownership-claim-key.ts'
import { systemTablesSql, tablePrivileges, versionInMeta, withAppSchema } from '../../sql/system-tables.ts'
import { followUpsSql, homeTablePrivileges, homeTablesSql, locatedOutcomesSql, backlogIndexesSql } from './home-tables.ts'
import { transactionSettings } from '../session-settings.ts'
import { isFirstLayoutSql, upgradeSql } from './upgrade.ts'
import { quoteIdentifier } from '../../../std/text/sql-names.ts'

const participantTablesSql = systemTablesSql({
  name: () => 'text collate "C"',
  text: 'text',
  integer: 'bigint',
  flag: 'boolean',
  now: 'timestamptz not null default now()',
  // Leave free space in each page, so that an updated row can stay on the same page.
  options: ' with (fillfactor = 50)',
})

const homeVersionWrites: Readonly<Record<number, string>> = {
  2: "insert into headrace_meta (name, value) values ('home', 2);",
  3: "update headrace_meta set value = 3 where name = 'home';",
  4: "update headrace_meta set value = 4 where name = 'home';",
}

/** Stores the version of the home tables in a separate row of `headrace_meta`, because only a home needs their steps. */
const versionRecord: VersionRecord = {
  ...versionInMeta,
  read: "(select max(value) from headrace_meta where name in ('tables', 'home'))",
  write: (version) => homeVersionWrites[version] ?? versionInMeta.write(version),
}

export const systemTables: Tables = {
  name: 'the tables of Headrace',
  fromFirstRelease: { found: isFirstLayoutSql, sql: upgradeSql },
  steps: [
    { version: 1, sql: homeTablesSql + participantTablesSql },
    { version: 2, sql: backlogIndexesSql + locatedOutcomesSql },
    { version: 3, sql: 'alter table headrace_home add column positions text;' },
    { version: 4, sql: followUpsSql },
  ],
  record: versionRecord,
}

/**
 * Returns the migration steps that a database needs, given the version in the 'tables' row of `headrace_meta`. The
 * steps that create home's tables do not raise that version above 1, because a database that is not a home works with
 * or without those steps.
 */
export const systemTablesFor = (version: number): Tables =>
  version === 1 ? { ...systemTables, steps: systemTables.steps.slice(0, 1) } : systemTables

export const systemTablesPlacement: TableGroup = {
  name: systemTables.name,
  table: 'headrace_meta',
  column: 'name',
  option: 'headraceSchema',
}

/** `headrace_partition` exists only in databases that were set up by the first release. */
export const allPrivileges: Readonly<Record<string, readonly string[]>> = {
  ...tablePrivileges,
  ...homeTablePrivileges,
  headrace_partition: tablePrivileges.headrace_epoch,
}

/** True in SQL if `app` has claimed the database, and null if the table of decisions contains no claim. */
export const isClaimedSql = (app: string, decisions: string): string =>
  `(select bool_or(gid = '${claimGidOf(app)}') from ${decisions} where starts_with(gid, '${claimPrefix}'))`

/**
 * Returns PL/pgSQL that sets `is_ours` to whether the tables in the schema `other` belong to the app, judging by
 * `headrace_home` or `headrace_decision`. `is_ours` is null if the ownership cannot be determined.
 */
const ownershipCheckSql = (app: string | undefined): string =>
  app === undefined
    ? ''
    : `is_ours := null;
  begin
    execute format(${sqlLiteral(`select ${isClaimedSql(app, '%I.headrace_decision')}`)}, other) into is_ours;
    execute format('select coalesce((select split_part(app, '' '', 1) = $1 from %I.headrace_home), $2)', other) into is_ours using ${sqlLiteral(app)}, is_ours;
  exception when insufficient_privilege or undefined_table then null;
  end;`

/**
 * Returns PL/pgSQL that fails the migration if Headrace's tables for this app already exist for a schema later in the
 * search path. Nodes use the first tables that they find along the path, so new tables for the first schema would hide
 * the existing tables.
 */
const refuseHidingHome = (app: string): string => `declare other text; is_ours boolean;
begin
  for other in select unnest(${schemasFor(systemTablesPlacement, 'base')}) from unnest(current_schemas(false)) as base loop
    ${ownershipCheckSql(app)}
    if is_ours then
      ${raise("The app has the tables of Headrace in the schema %, further down its search path. New tables would have no record of earlier commands and transactions. Set headraceSchema to '%'. For a separate installation, give the app another name, or a search path that does not include that schema.", 'other', 'other')}
    end if;
  end loop;
end;`

/**
 * Returns PL/pgSQL that fails the migration if the search path already finds Headrace tables, and the migration would
 * create a second, empty home. New tables are allowed if the existing tables belong to another app. If the existing
 * tables may belong to this app and are in a dedicated schema, new tables are allowed only in two cases:
 *
 * - The existing tables are unused.
 * - The app's name is unknown, and the existing tables are in a schema that was chosen with an option instead of by
 *   default.
 */
const refuseSecondHome = (
  app: string | undefined,
): string => `declare other text := headrace_found[1]; is_ours boolean; is_used boolean := false;
begin
  begin
    execute format('select exists (select from %1$I.headrace_decision) or exists (select from %1$I.headrace_epoch)', other) into is_used;
  exception when insufficient_privilege or undefined_table then null;
  end;
  ${ownershipCheckSql(app)}
  if headrace_schema = headrace_base or (coalesce(is_ours, true)
    and (other = headrace_base or (is_used${app === undefined ? ` and other = ${defaultSchema}` : ''}))) then
    ${raise('The tables of Headrace are in the schema %, but headraceSchema is set to %. New tables there would have no record of earlier commands and transactions. Stop the nodes and run headrace migrate --schema %, which moves the tables, or leave the option out.', 'other', 'headrace_schema', 'headrace_schema')}
  end if;
end;`

/** SQL that a caller adds to the migration script. */
export interface MigrationAdditions {
  /** PL/pgSQL that runs only if Headrace's tables are about to be created. */
  readonly beforeFirst?: string
  readonly afterSteps?: string
}

export interface MigrationOptions extends MigrationAdditions {
  /** The SQL that creates the app's tables. */
  readonly schema?: string | undefined
  readonly headraceSchema?: string | undefined
  readonly app?: string | undefined
}

/** At READ COMMITTED, the transaction sees the changes of the migration whose lock it has waited for. */
export const migrationLockSql = `set transaction isolation level read committed; select pg_advisory_xact_lock(${stepLocks.database});`

/**
 * Builds the migration script, which runs as one atomic transaction. `lockWaitMs` limits the wait for a table lock. The
 * wait for another migration has no such limit, because that wait blocks no other statements.
 */
export function migrationSql(
  { schema, headraceSchema, app, beforeFirst = '', afterSteps = '' }: MigrationOptions,
  lockWaitMs?: number,
): string {
  const systemSql = postgresScript(systemTables, stepLocks.database, {
    ...systemTablesPlacement,
    schema: headraceSchema,
    privileges: { headrace_meta: tablePrivileges.headrace_meta },
    beforeSecond: refuseSecondHome(app),
    beforeFirst: (app === undefined ? '' : refuseHidingHome(app)) + beforeFirst,
  })
  const lockTimeoutSql = lockWaitMs === undefined ? '' : `${migrationLockSql}\nset local lock_timeout = ${lockWaitMs};\n`
  return `begin;\n${transactionSettings.join(';\n')};\n${lockTimeoutSql}${withAppSchema(systemSql + afterSteps, schema)}commit;\n`
}

/** Runs only the upgrade from the first release. The app's account can do so, because it only creates tables. */
export const upgradeScript = (schema: string): string =>
  `${migrationLockSql} set local search_path = ${quoteIdentifier(schema)}; do $steps$ begin if ${isFirstLayoutSql} then ${upgradeSql} end if; end $steps$`

/** Runs all pending migration steps, but not the app's schema. The account must own the tables. */
export const stepsScript = (schema: string, lockWaitMs: number): string =>
  `begin; ${migrationLockSql} set local lock_timeout = ${lockWaitMs}; set local search_path = ${quoteIdentifier(schema)};
${postgresScript(systemTables, stepLocks.database)}commit;`

/** Creates or upgrades the tables of a partition's home. They get the owner and the privileges of the tables in `root`. */
export const partitionScript = (schema: string, root: string, lockWaitMs: number): string =>
  `begin; ${migrationLockSql} set local lock_timeout = ${lockWaitMs};
do $schema$ declare headrace_schema text := ${nameLiteral(schema)}; begin
if to_regnamespace(quote_ident(headrace_schema)) is null and not has_database_privilege(current_database(), 'create') then
  ${raise('The account may not create the schema % for a partition. Run headrace migrate with an account that may create schemas.', 'headrace_schema')}
end if;
${createSchemaSql} end $schema$;
set local search_path = ${quoteIdentifier(schema)};
${postgresScript(systemTables, stepLocks.database)}
do $access$ declare given record; begin
for given in select own.oid::regclass as name, privilege_type, grantee, grantee = model.relowner as is_owner
  from pg_class own join pg_class model using (relname, relkind), aclexplode(coalesce(model.relacl, acldefault('r', model.relowner)))
  where own.relkind = 'r' and own.relnamespace = to_regnamespace(quote_ident(${nameLiteral(schema)}))
    and model.relnamespace = to_regnamespace(quote_ident(${nameLiteral(root)})) and grantee not in (0, own.relowner)
loop
  execute format('grant %s on schema %I to %s', case when given.is_owner then 'all' else 'usage' end, ${nameLiteral(schema)}, given.grantee::regrole);
  execute format('grant %s on %s to %s', given.privilege_type, given.name, given.grantee::regrole);
  if given.is_owner and pg_has_role(given.grantee, 'usage') then execute format('alter table %s owner to %s', given.name, given.grantee::regrole); end if;
end loop;
end $access$; commit;`

export const homeStepsProblem = 'has the tables of an earlier Headrace, and its user may not upgrade them for a home.'
export const homeStepsRemedy =
  'Run headrace migrate with the account that owns them. The migration gives the new tables the same privileges as the existing tables.'
