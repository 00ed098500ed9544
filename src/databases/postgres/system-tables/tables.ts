/** Headrace's own tables in PostgreSQL, those of home among them, as steps (`connections/migration-steps.ts`). */
import { defaultSchema, type TableGroup, quoteIdentifier, schemasFor } from '../../../connections/postgres/schema.ts'
import { postgresScript, raise, stepLocks } from '../../../connections/postgres/migration-steps.ts'
import { sqlLiteral, type Tables, type VersionRecord } from '../../../connections/migration-steps.ts'
import { claimGidOf, claimPrefix } from '../../sql/database-claim.ts'
import { systemTablesSql, tablePrivileges, versionInMeta, withAppSchema } from '../../sql/system-tables.ts'
import { homeTablePrivileges, homeTablesSql, locatedOutcomesSql, backlogIndexesSql } from './home-tables.ts'
import { transactionSettings } from '../session-settings.ts'
import { isFirstLayoutSql, upgradeSql } from './upgrade.ts'

const participantTablesSql = systemTablesSql({
  name: () => 'text collate "C"',
  text: 'text',
  integer: 'bigint',
  flag: 'boolean',
  now: 'timestamptz not null default now()',
  // Room for the next version of a row on its page.
  options: ' with (fillfactor = 50)',
})

const homeVersionWrites: Readonly<Record<number, string>> = {
  2: "insert into headrace_meta (name, value) values ('home', 2);",
  3: "update headrace_meta set value = 3 where name = 'home';",
}

/**
 * The steps of home are noted in a row of their own, which 0.2.0 does not read. So its nodes may start
 * and take over until a newer one has owned home; from then on a constraint of step 2 refuses them.
 */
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
  ],
  record: versionRecord,
}

/** By the row 'tables', which the steps of home leave at 1: a database that is not home works with and without them. */
export const systemTablesFor = (version: number): Tables =>
  version === 1 ? { ...systemTables, steps: systemTables.steps.slice(0, 1) } : systemTables

export const systemTablesPlacement: TableGroup = {
  name: systemTables.name,
  table: 'headrace_meta',
  column: 'name',
  option: 'headraceSchema',
}

/** Of every table that there may be: headrace_partition is of the first layout. */
export const allPrivileges: Readonly<Record<string, readonly string[]>> = {
  ...tablePrivileges,
  ...homeTablePrivileges,
  headrace_partition: tablePrivileges.headrace_epoch,
}

/** An expression: whether the claims in a table of decisions are those of `app`; null without any. */
export const isClaimedSql = (app: string, decisions: string): string =>
  `(select bool_or(gid = '${claimGidOf(app)}') from ${decisions} where starts_with(gid, '${claimPrefix}'))`

/** Statements that set `is_ours` for the tables in the schema `other`, by their home or their claims. It is null where nothing tells. */
const ownershipCheckSql = (app: string | undefined): string =>
  app === undefined
    ? ''
    : `is_ours := null;
  begin
    execute format(${sqlLiteral(`select ${isClaimedSql(app, '%I.headrace_decision')}`)}, other) into is_ours;
    execute format('select coalesce((select app = $1 from %I.headrace_home), $2)', other) into is_ours using ${sqlLiteral(app)}, is_ours;
  exception when insufficient_privilege or undefined_table then null;
  end;`

/** Nodes go down the search path. New tables for its first schema would hide those that the app has further down. */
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
 * New tables beside those of the search path would be a second, empty home, unless those are of another
 * app. Where nothing tells whose they are, tables in a schema of their own are passed over
 * while they are unused; and without the name of the app also when an option has named that schema.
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

export interface MigrationOptions {
  /** SQL for the tables of the app. */
  readonly schema?: string | undefined
  readonly headraceSchema?: string | undefined
  readonly app?: string | undefined
}

/** What another migration has committed is seen once its lock is free. */
export const migrationLockSql = `set transaction isolation level read committed; select pg_advisory_xact_lock(${stepLocks.database});`

/** One transaction: all of it, or nothing. `lockWaitMs`: how long it waits for a table; nobody is queued behind its wait for another migration. */
export function migrationSql({ schema, headraceSchema, app }: MigrationOptions, lockWaitMs?: number): string {
  const systemSql = postgresScript(systemTables, stepLocks.database, {
    ...systemTablesPlacement,
    schema: headraceSchema,
    privileges: { headrace_meta: tablePrivileges.headrace_meta },
    beforeSecond: refuseSecondHome(app),
    beforeFirst: app === undefined ? '' : refuseHidingHome(app),
  })
  const lockTimeoutSql = lockWaitMs === undefined ? '' : `${migrationLockSql}\nset local lock_timeout = ${lockWaitMs};\n`
  return `begin;\n${transactionSettings.join(';\n')};\n${lockTimeoutSql}${withAppSchema(systemSql, schema)}commit;\n`
}

/** The step from the first layout alone, which the account of the app can take: it needs no more than the right to create tables. */
export const upgradeScript = (schema: string): string =>
  `${migrationLockSql} set local search_path = ${quoteIdentifier(schema)}; do $steps$ begin if ${isFirstLayoutSql} then ${upgradeSql} end if; end $steps$`

/** All missing steps, without the schema of the app. The account must own the tables. */
export const stepsScript = (schema: string, lockWaitMs: number): string =>
  `begin; ${migrationLockSql} set local lock_timeout = ${lockWaitMs}; set local search_path = ${quoteIdentifier(schema)};
${postgresScript(systemTables, stepLocks.database)}commit;`

export const homeStepsProblem = 'has the tables of an earlier Headrace, and its user may not upgrade them for a home.'
export const homeStepsRemedy =
  'Run headrace migrate with the account that owns them. The migration gives the new tables the same privileges as headrace_outcome_0.'
