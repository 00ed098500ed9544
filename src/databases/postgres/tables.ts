/** Headrace's own tables in PostgreSQL, those of home among them, as steps (`connections/steps.ts`). */
import { defaultSchema, type Placed, quoted } from '../../connections/postgres/schema.ts'
import { postgresScript, raise, stepLocks } from '../../connections/postgres/steps.ts'
import { sqlText, type Tables } from '../../connections/steps.ts'
import { ownTablesSql, tableRights, versionInMeta, withSchema } from '../sql/own-tables.ts'
import { homeTableRights, homeTablesSql } from './home-tables.ts'
import { forTransaction } from './settings.ts'
import { isFirstLayout, upgradeSql } from './upgrade.ts'

const participantTablesSql = ownTablesSql({
  name: () => 'text collate "C"',
  text: 'text',
  whole: 'bigint',
  flag: 'boolean',
  now: 'timestamptz not null default now()',
  // Room for the next version of a row on its page.
  options: ' with (fillfactor = 50)',
})

export const ownTables: Tables = {
  name: 'the tables of Headrace',
  fromFirstRelease: { found: isFirstLayout, sql: upgradeSql },
  steps: [{ version: 1, sql: homeTablesSql + participantTablesSql }],
  record: versionInMeta,
}

export const ownPlace: Placed = { name: ownTables.name, table: 'headrace_meta', column: 'name', option: 'headraceSchema' }

/** Of every table that there may be: headrace_partition is of the first layout. */
export const allRights: Readonly<Record<string, readonly string[]>> = {
  ...tableRights,
  ...homeTableRights,
  headrace_partition: tableRights.headrace_epoch,
}

/**
 * New tables beside those of the search path would be a second, empty home, unless those are of another
 * app. Their home tells whose they are. Without one, tables in a schema of their own are passed over
 * while they are unused; and without the name of the app also when an option has named that schema.
 */
const refuseSecondHome = (
  app: string | undefined,
): string => `declare other text := headrace_found[1]; home_of text; is_used boolean := false;
begin
  begin
    execute format('select exists (select from %1$I.headrace_decision) or exists (select from %1$I.headrace_epoch)', other) into is_used;
    execute format('select app from %I.headrace_home', other) into home_of;
  exception when insufficient_privilege or undefined_table then null;
  end;
  if headrace_schema = headrace_base or (${app === undefined ? 'true' : `coalesce(home_of = ${sqlText(app)}, true)`}
    and (other = headrace_base or (is_used${app === undefined ? ` and other = ${defaultSchema}` : ''}))) then
    ${raise('The tables of Headrace are in the schema %, and headraceSchema names %: new ones there would know nothing of what was done. Stop the nodes and run headrace migrate --schema %, which moves them, or leave the option out.', 'other', 'headrace_schema', 'headrace_schema')}
  end if;
end;`

export interface MigrationOf {
  /** SQL for the tables of the app. */
  readonly schema?: string | undefined
  readonly headraceSchema?: string | undefined
  readonly app?: string | undefined
}

/** What another migration has committed is seen once its lock is free. */
export const inTurn = `set transaction isolation level read committed; select pg_advisory_xact_lock(${stepLocks.database});`

/** One transaction: all of it, or nothing. `lockWaitMs`: how long it waits for a table; nobody is queued behind its wait for another migration. */
export function migrationSql({ schema, headraceSchema, app }: MigrationOf, lockWaitMs?: number): string {
  const own = postgresScript(ownTables, stepLocks.database, {
    ...ownPlace,
    schema: headraceSchema,
    rights: { headrace_meta: tableRights.headrace_meta },
    beforeSecond: refuseSecondHome(app),
  })
  const impatient = lockWaitMs === undefined ? '' : `${inTurn}\nset local lock_timeout = ${lockWaitMs};\n`
  return `begin;\n${forTransaction.join(';\n')};\n${impatient}${withSchema(own, schema)}commit;\n`
}

/** The step from the first layout alone, which the account of the app can take: it needs no more than the right to create tables. */
export const upgradeScript = (schema: string): string =>
  `${inTurn} set local search_path = ${quoted(schema)}; do $steps$ begin if ${isFirstLayout} then ${upgradeSql} end if; end $steps$`
