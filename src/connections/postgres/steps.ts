/**
 * Runs steps in PostgreSQL (`steps.ts`). The script decides on the server which steps are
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
} from '../steps.ts'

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

/** Makes or upgrades the tables, and replaces their functions. Safe to run again, and by several at once. */
export function postgresScript(tables: Tables, lock: string = stepLocks.others): string {
  const { steps, fromFirstRelease, functions = '' } = tables
  // Nothing to decide and nothing to record: plain statements, which every migration tool takes.
  if (steps.length === 1 && tables.record === undefined && functions === '') return (steps[0] as Step).sql
  const record = postgresRecord(tables)
  const raise = (message: string, value: string): string =>
    `raise exception ${sqlText(message)}, ${value} using errcode = '${stepsRefused}';`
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
  return `do $steps$
declare headrace_version bigint := 0;
begin
perform pg_advisory_xact_lock(${lock});
${upgrade}if ${record.table === null ? 'true' : `${found(record.table)} is not null`} then headrace_version := coalesce(${record.read}, 0); end if;
if headrace_version > ${lastVersion(tables)} then ${raise(newerMessage(tables, 'PostgreSQL', '%'), 'headrace_version')} end if;
${steps.map((step) => (step.version === 1 ? make(step) : change(step))).join('\n')}
${functions}
end $steps$;
`
}
