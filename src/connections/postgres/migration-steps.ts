/**
 * Runs steps in PostgreSQL (`migration-steps.ts`). The script decides on the server which steps are
 * missing, so Headrace and a migration of the user send the same text. The steps, their
 * record and the functions are one statement: all of it, or nothing, also outside of a transaction.
 */
import {
  columnsProbe,
  ended,
  lastVersion,
  newerMessage,
  notedTable,
  type Step,
  sqlText,
  type Tables,
  unknownMessage,
  type VersionRecord,
} from '../migration-steps.ts'
import {
  defaultSchema,
  doubtMessage,
  hasTables,
  hiddenIn,
  type Rights,
  rowSecurityWords,
  nameText,
  notedFor,
  notePrefix,
  type Placed,
  schemaForNew,
  schemasFor,
  twiceMessage,
} from './schema.ts'

/** The advisory locks under which steps run. Releases take them, too. */
export const stepLocks = {
  locks: '4712061871090715',
  database: '4712061871090716',
  queue: '4712061871090717',
  others: '4712061871090718',
} as const

/** What the script raises for tables that it leaves alone. */
export const stepsRefused = 'HR003'

/** Looks where CREATE TABLE would: a table further down the search path is another one. */
const found = (table: string): string =>
  table.includes('.') ? `to_regclass(${sqlText(table)})` : `to_regclass(quote_ident(current_schema()) || '.${table}')`

/** The note is the comment of the table: any account may read it. */
export function postgresRecord(tables: Tables): VersionRecord {
  if (tables.record !== undefined) return tables.record
  const { name } = notedTable(tables)
  return {
    table: name,
    read: `coalesce(substring(obj_description(${found(name)}, 'pg_class') from '^headrace version ([0-9]+)')::integer, 1)`,
    write: (version) => (version === 1 ? '' : `comment on table ${name} is 'headrace version ${version}';`),
  }
}

/** A statement that refuses the script: each % of the message is one of the values. */
export const raise = (message: string, ...values: string[]): string =>
  `raise exception ${[sqlText(message), ...values].join(', ')} using errcode = '${stepsRefused}';`

/** Lets a script find or make the schema of its tables (`schema.ts`). Steps that name no schema run in that one. */
export interface Placing extends Placed {
  /** Default: where the tables of the first schema of the search path are, or new ones go. */
  readonly schema: string | undefined
  /** Statements that run before new tables are made in `headrace_schema`, while the search path has others in `headrace_found[1]`. */
  readonly beforeSecond?: string
  /** Statements that run before the first tables are made for the first schema of the search path. */
  readonly beforeFirst?: string
  /** What the script itself reads and writes: row-level security on that is refused. */
  readonly rights?: Rights
}

/** Statements that make the schema which the variable `headrace_schema` names, unless it exists. */
export const makeSchema = `if to_regnamespace(quote_ident(headrace_schema)) is null then
  if to_regrole(quote_ident(headrace_schema)) is not null then ${raise('The schema % would come first in the search path of the role with the same name, and would receive the new tables of that role. Specify another schema, or create this schema yourself.', 'headrace_schema')} end if;
  begin
    execute format('create schema %I', headrace_schema);
  exception when duplicate_schema or unique_violation then null;
  when insufficient_privilege then ${raise('The account may not create the schema %. Use an account that may create schemas, or have such an account run: CREATE SCHEMA % AUTHORIZATION %;', 'headrace_schema', 'quote_ident(headrace_schema)', 'quote_ident(current_user)')}
  end;
end if;`

/** The search path is another only between the two: a failure takes that back with the transaction. */
function placingSql(placing: Placing): { readonly declare: string; readonly enter: string; readonly leave: string } {
  const { name, table, column, option, schema, beforeSecond, beforeFirst = '', rights } = placing
  const isMade = hasTables(placing, 'headrace_schema')
  const noted = notedFor(placing, 'headrace_base')
  const find = `if cardinality(headrace_found) > 1 then ${raise(`The database has ${twiceMessage(placing, '%')}`, "array_to_string(headrace_found, ' and ')")} end if;
if headrace_base is null then ${raise(`No schema of the search path exists. Create a schema, or specify the schema for ${name} with the option '${option}'.`)} end if;
if headrace_found = '{}' and ${noted} is not null then ${raise(`The database has ${doubtMessage(placing, '%')}`, noted)} end if;
if headrace_found = '{}' and ${hasTables(placing, defaultSchema)} then ${raise(`The schema % has ${name}, but not for this search path. If these tables belong to this app, set the option '${option}' to that schema. Otherwise set the option to another schema.`, defaultSchema)} end if;
headrace_schema := coalesce(headrace_found[1], ${schemaForNew});`
  const take = (named: string): string =>
    `headrace_schema := ${nameText(named)};${beforeSecond === undefined ? '' : `\nif headrace_found <> '{}' and not ${isMade} then\n${beforeSecond}\nend if;`}`
  const { problem } = rowSecurityWords('%')
  const unhidden =
    rights === undefined
      ? ''
      : `headrace_hidden := ${hiddenIn('headrace_schema', rights)};
if headrace_hidden is not null then ${raise(`The database ${problem} Migrate with an account that bypasses row-level security, or turn it off: ALTER TABLE … DISABLE ROW LEVEL SECURITY.`, 'headrace_hidden')} end if;
`
  return {
    declare: `
  headrace_path text := current_setting('search_path');
  headrace_base text := current_schema();
  headrace_found text[];
  headrace_hidden text;
  headrace_schema text;`,
    enter: `headrace_found := ${schemasFor(placing, 'headrace_base')};
${schema === undefined ? find : take(schema)}
if headrace_found = '{}' and not ${isMade} then
${beforeFirst}
end if;
${makeSchema}
if not has_schema_privilege(headrace_schema, 'usage') then ${raise('The account may not use the schema %. Have the owner of the schema run: GRANT USAGE, CREATE ON SCHEMA % TO %;', 'headrace_schema', 'quote_ident(headrace_schema)', 'quote_ident(current_user)')} end if;
${unhidden}perform set_config('search_path', quote_ident(headrace_schema), true);
`,
    leave: `
if headrace_found = '{}' and headrace_schema <> headrace_base and col_description('${table}'::regclass, 1) is null then
  execute format('comment on column ${table}.${column} is %L', '${notePrefix}' || headrace_base);
end if;
perform set_config('search_path', headrace_path, true);`,
  }
}

/** Makes or upgrades the tables, and replaces their functions. Safe to run again, and by several at once. */
export function postgresScript(tables: Tables, lock: string = stepLocks.others, placing?: Placing): string {
  const { steps, fromFirstRelease, beforeUpgrade, functions = '' } = tables
  // Nothing to decide and nothing to record: plain statements, which every migration tool takes.
  if (steps.length === 1 && tables.record === undefined && functions === '' && placing === undefined) return (steps[0] as Step).sql
  const record = postgresRecord(tables)
  const { declare = '', enter = '', leave = '' } = placing === undefined ? {} : placingSql(placing)
  const make = ({ sql }: Step): string => `if headrace_version <= 1 then
${ended(sql)}
end if;
if headrace_version < 1 then
begin
perform ${columnsProbe(tables)};
exception when undefined_column then ${raise(unknownMessage(tables, 'PostgreSQL', '%'), 'sqlerrm')}
end;
${record.write(1)}
end if;`
  const change = ({ version, sql }: Step): string =>
    `if headrace_version < ${version} then\n${ended(sql)}\n${record.write(version)}\nend if;`
  const upgrade = fromFirstRelease === undefined ? '' : `if ${fromFirstRelease.found} then\n${ended(fromFirstRelease.sql)}\nend if;\n`
  const before =
    beforeUpgrade === undefined
      ? ''
      : `if headrace_version between 1 and ${lastVersion(tables) - 1} then\n${ended(beforeUpgrade)}\nend if;\n`
  return `do $steps$
declare headrace_version bigint := 0;${declare}
begin
perform pg_advisory_xact_lock(${lock});
${enter}${upgrade}if ${record.table === null ? 'true' : `${found(record.table)} is not null`} then headrace_version := coalesce(${record.read}, 0); end if;
if headrace_version > ${lastVersion(tables)} then ${raise(newerMessage(tables, 'PostgreSQL', '%'), 'headrace_version')} end if;
${before}${steps.map((step) => (step.version === 1 ? make(step) : change(step))).join('\n')}
${functions}${leave}
end $steps$;
`
}
