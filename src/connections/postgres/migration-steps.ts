/**
 * Runs migration steps on PostgreSQL (see `connections/migration-steps.ts`). The script itself decides on the server
 * which steps are missing, so Headrace and a user's migration send the same SQL. The steps, the version update and the
 * function definitions form a single statement, so they are atomic even outside a transaction.
 */
import {
  columnsProbe,
  withSemicolon,
  lastVersion,
  newerVersionMessage,
  versionNoteTable,
  type Step,
  sqlLiteral,
  type Tables,
  unknownLayoutMessage,
  type VersionRecord,
} from '../migration-steps.ts'
import {
  defaultSchema,
  untrustedOwnerMessage,
  hasTables,
  hiddenTablesSql,
  type TablePrivileges,
  rowSecurityMessages,
  nameLiteral,
  notedFor,
  notePrefix,
  type TableGroup,
  schemaForNew,
  schemasFor,
  duplicateTablesMessage,
} from './schema.ts'

/** The ids of advisory locks. They never change, because the scripts in users' migrations contain them. */
export const stepLocks = {
  locks: '4712061871090715',
  database: '4712061871090716',
  queue: '4712061871090717',
  others: '4712061871090718',
} as const

/** The SQLSTATE that the migration script raises when it refuses to change the tables. */
export const stepsRefusedSqlState = 'HR003'

/** Looks only where CREATE TABLE would create the table. The same name later in the search path is a different table. */
const regclassSql = (table: string): string =>
  table.includes('.') ? `to_regclass(${sqlLiteral(table)})` : `to_regclass(quote_ident(current_schema()) || '.${table}')`

/** By default, the version is stored in the comment of the first table, which any account can read. */
export function postgresRecord(tables: Tables): VersionRecord {
  return tables.record ?? commentRecord(versionNoteTable(tables).name)
}

export function commentRecord(name: string): VersionRecord {
  return {
    table: name,
    read: `coalesce(substring(obj_description(${regclassSql(name)}, 'pg_class') from '^headrace version ([0-9]+)')::integer, 1)`,
    write: (version) => (version === 1 ? '' : `comment on table ${name} is 'headrace version ${version}';`),
  }
}

/** Each % in the message is replaced by one of the `values`. */
export const raise = (message: string, ...values: string[]): string =>
  `raise exception ${[sqlLiteral(message), ...values].join(', ')} using errcode = '${stepsRefusedSqlState}';`

/**
 * Lets a migration script find or create the schema for its tables (see `schema.ts`). Steps that do not name a schema
 * run in that schema.
 */
export interface SchemaPlacement extends TableGroup {
  /** By default, the schema in which the base schema (see `schema.ts`) already has tables, or else the default for new tables. */
  readonly schema: string | undefined
  /**
   * Statements that run if Headrace's tables are about to be created although the search path already finds them in
   * another schema. The statements can read the new schema from the variable `headrace_schema`, and the existing schema
   * from `headrace_found[1]`.
   */
  readonly beforeSecond?: string
  /** Statements that run before the tables are created, if the base schema has no such tables yet, in any schema. */
  readonly beforeFirst?: string
  /** The privileges that the script itself needs. It fails if row-level security restricts any of them. */
  readonly privileges?: TablePrivileges
}

/** PL/pgSQL statements that create the schema named by the variable `headrace_schema`, unless it already exists. */
export const createSchemaSql = `if to_regnamespace(quote_ident(headrace_schema)) is null then
  if to_regrole(quote_ident(headrace_schema)) is not null then ${raise('The schema % would come first in the search path of the role with the same name, and would receive the new tables of that role. Specify another schema, or create this schema yourself.', 'headrace_schema')} end if;
  begin
    execute format('create schema %I', headrace_schema);
  exception when duplicate_schema or unique_violation then null;
  when insufficient_privilege then ${raise('The account may not create the schema %. Use an account that may create schemas, or have such an account run: CREATE SCHEMA % AUTHORIZATION %;', 'headrace_schema', 'quote_ident(headrace_schema)', 'quote_ident(current_user)')}
  end;
end if;`

/** The search path is changed only between `enter` and `leave`. If the script fails, the rollback restores it. */
function placementSql(placement: SchemaPlacement): { readonly declare: string; readonly enter: string; readonly leave: string } {
  const { name, table, column, option, schema, beforeSecond, beforeFirst = '', privileges } = placement
  const isMade = hasTables(placement, 'headrace_schema')
  const noted = notedFor(placement, 'headrace_base')
  const find = `if cardinality(headrace_found) > 1 then ${raise(`The database has ${duplicateTablesMessage(placement, '%')}`, "array_to_string(headrace_found, ' and ')")} end if;
if headrace_base is null then ${raise(`No schema of the search path exists. Create a schema, or specify the schema for ${name} with the option '${option}'.`)} end if;
if headrace_found = '{}' and ${noted} is not null then ${raise(`The database has ${untrustedOwnerMessage(placement, '%')}`, noted)} end if;
if headrace_found = '{}' and ${hasTables(placement, defaultSchema)} then ${raise(`The schema % has ${name}, but not for this search path. If these tables belong to this app, set the option '${option}' to that schema. Otherwise set the option to another schema.`, defaultSchema)} end if;
headrace_schema := coalesce(headrace_found[1], ${schemaForNew});`
  const useSchema = (named: string): string =>
    `headrace_schema := ${nameLiteral(named)};${beforeSecond === undefined ? '' : `\nif headrace_found <> '{}' and not ${isMade} then\n${beforeSecond}\nend if;`}`
  const { problem } = rowSecurityMessages('%')
  const rowSecurityCheck =
    privileges === undefined
      ? ''
      : `headrace_hidden := ${hiddenTablesSql('headrace_schema', privileges)};
if headrace_hidden is not null then ${raise(`The database ${problem} Migrate with an account that bypasses row-level security, or turn it off: ALTER TABLE ... DISABLE ROW LEVEL SECURITY.`, 'headrace_hidden')} end if;
`
  return {
    declare: `
  headrace_path text := current_setting('search_path');
  headrace_base text := current_schema();
  headrace_found text[];
  headrace_hidden text;
  headrace_schema text;`,
    enter: `headrace_found := ${schemasFor(placement, 'headrace_base')};
${schema === undefined ? find : useSchema(schema)}
if headrace_found = '{}' and not ${isMade} then
${beforeFirst}
end if;
${createSchemaSql}
if not has_schema_privilege(headrace_schema, 'usage') then ${raise('The account may not use the schema %. Have the owner of the schema run: GRANT USAGE, CREATE ON SCHEMA % TO %;', 'headrace_schema', 'quote_ident(headrace_schema)', 'quote_ident(current_user)')} end if;
${rowSecurityCheck}perform set_config('search_path', quote_ident(headrace_schema), true);
`,
    leave: `
if headrace_found = '{}' and headrace_schema <> headrace_base and col_description('${table}'::regclass, 1) is null then
  execute format('comment on column ${table}.${column} is %L', '${notePrefix}' || headrace_base);
end if;
perform set_config('search_path', headrace_path, true);`,
  }
}

/** The script also replaces the functions of the tables. It is safe to run repeatedly and concurrently. */
export function postgresScript(tables: Tables, lock: string = stepLocks.others, placement?: SchemaPlacement): string {
  const { steps, fromFirstRelease, beforeUpgrade, functions = '' } = tables
  // Without steps to choose between or a version to record, return plain statements, which every migration tool accepts.
  if (steps.length === 1 && tables.record === undefined && functions === '' && placement === undefined) return (steps[0] as Step).sql
  const record = postgresRecord(tables)
  const { declare = '', enter = '', leave = '' } = placement === undefined ? {} : placementSql(placement)
  const make = ({ sql }: Step): string => `if headrace_version <= 1 then
${withSemicolon(sql)}
end if;
if headrace_version < 1 then
begin
perform ${columnsProbe(tables)};
exception when undefined_column then ${raise(unknownLayoutMessage(tables, 'PostgreSQL', '%'), 'sqlerrm')}
end;
${record.write(1)}
end if;`
  const change = ({ version, sql }: Step): string =>
    `if headrace_version < ${version} then\n${withSemicolon(sql)}\n${record.write(version)}\nend if;`
  const upgrade =
    fromFirstRelease === undefined ? '' : `if ${fromFirstRelease.found} then\n${withSemicolon(fromFirstRelease.sql)}\nend if;\n`
  const before =
    beforeUpgrade === undefined
      ? ''
      : `if headrace_version between 1 and ${lastVersion(tables) - 1} then\n${withSemicolon(beforeUpgrade)}\nend if;\n`
  return `do $steps$
declare headrace_version bigint := 0;${declare}
begin
perform pg_advisory_xact_lock(${lock});
${enter}${upgrade}if ${record.table === null ? 'true' : `${regclassSql(record.table)} is not null`} then headrace_version := coalesce(${record.read}, 0); end if;
if headrace_version > ${lastVersion(tables)} then ${raise(newerVersionMessage(tables, 'PostgreSQL', '%'), 'headrace_version')} end if;
${before}${steps.map((step) => (step.version === 1 ? make(step) : change(step))).join('\n')}
${functions}${leave}
end $steps$;
`
}
