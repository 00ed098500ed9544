/**
 * Simulates the queries that Headrace sends when it connects and starts up. Also simulates the database methods of
 * src/databases/postgres/methods/database-methods.ts that the simulated app uses.
 */
import { nonBlocking, commandTag, type Parser, registerParser, rowsOf, toInteger } from './statement.ts'
import type { AppTable, Result, Session, Statement, Values } from './contract.ts'
import { parseArray, type Row, type Value } from './wire.ts'
import { lastVersion } from '../../../dist/connections/migration-steps.js'
import { systemTables } from '../../../dist/databases/postgres/system-tables/tables.js'

const server: Row = { version: 170_000, version_num: 170_000, prepared_max: 64, database: 'sim', account: 'sim' }
const writable: Row = { standby: false, read_only: false, no_fsync: false }

const startupStatements: readonly (readonly [RegExp, (session: Session, values: Values) => Result])[] = [
  [
    /^select current_setting\('server_version_num'\)::int as version,\n/,
    (session) =>
      rowsOf('version:int prepared_max:int standby:bool read_only:bool process:int', [{ ...server, ...writable, process: session.pid }]),
  ],
  [
    /^select current_setting\('server_version'\) as version/,
    () =>
      rowsOf('version:text version_num:int prepared_max:int standby:bool read_only:bool no_fsync:bool database:text account:text', [
        { ...server, ...writable },
      ]),
  ],
  [
    /^select false as is_named/,
    () => rowsOf('is_named:bool for_new:text base:text schemas:text', [{ is_named: false, base: 'public', schemas: '["headrace"]' }]),
  ],
  [/^select exists .* as is_named/, () => rowsOf('is_named:bool', [{ is_named: true }])],
  [/^select case when not has_schema_privilege/, () => rowsOf('usage:text isFirstLayout:bool hidden:text', [{ isFirstLayout: false }])],
  [/^select pg_has_role\(relowner/, () => rowsOf('may_take:bool', [])],
  [/^select \(case when current_schema\(\)/, () => rowsOf('strangers:text', [{}])],
  [
    /^select wanted.name, format/,
    (_, [names]) =>
      rowsOf(
        'name:text present:bool allowed:bool',
        parseArray(names).map((name) => ({ name, present: true, allowed: true })),
      ),
  ],
  [/^select count\(\*\)::int as number, min\(gid\)/, () => rowsOf('number:int gid:text owner:text', [{ number: 0 }])],
  [/^select max\(value\) .*headrace_meta$/, () => rowsOf('tables:int home:int', [{ tables: 1, home: lastVersion(systemTables) }])],
  [/^select value from \S+headrace_meta/, () => rowsOf('value:int', [{ value: lastVersion(systemTables) }])],
  [/^select pg_is_in_recovery\(\) or set_config/, () => rowsOf('read_only:bool', [writable])],
  [/^select set_config\('synchronous_commit', coalesce/, () => rowsOf('set_config:text', [{ set_config: 'on' }])],
  [
    /^select set_config\('lock_timeout', null, true\)$/,
    (session) => {
      session.transaction?.settings.set('lock_timeout', 0)
      return rowsOf('set_config:text', [{ set_config: '0' }])
    },
  ],
  [/^select to_regclass\('pg_catalog.pg_dist_partition'\)/, () => rowsOf('has_citus:bool', [{ has_citus: false }])],
  [
    /^select coalesce\(bool_or\(tginitdeferred\)/,
    () =>
      rowsOf('has_deferred:bool has_immediate:bool has_own_deferrable:bool changes_settings:bool reads_last_id:bool checked_tables:text', [
        {
          has_deferred: false,
          has_immediate: false,
          has_own_deferrable: false,
          changes_settings: false,
          reads_last_id: false,
          checked_tables: '[]',
        },
      ]),
  ],
  [/^select \(case when pg_my_temp_schema/, () => rowsOf('int4:int', [{ int4: 1 }])],
  [/^close all$/, () => ({ tag: 'CLOSE CURSOR ALL' })],
  [/^discard temp$/, () => ({ tag: 'DISCARD TEMP' })],
  [/^set constraints all /, () => ({ tag: 'SET CONSTRAINTS' })],
  [/^do \$\$ declare names text/, () => ({ tag: 'DO' })],
  // No other program prepares a transaction, and the app's own branches have ended before a batch begins.
  [/^do \$\$ declare awaited/, () => ({ tag: 'DO' })],
  [/^select zone.reset_val/, () => rowsOf('zone:text name:text', [])],
  [/^select set_config\('timezone'/, () => commandTag('SELECT', 1)],
  [/^select count\(\*\) from generate_series\(length/, () => rowsOf('count:int', [{ count: 79_997 }])],
  [/^select 1$/, () => rowsOf('?column?:int', [{ '?column?': 1 }])],
  [
    /^\nselect a.attname as name/,
    (session, [table]) => {
      const { columns } = tableOf(session.server.schema, String(table).slice(1, -1))
      return rowsOf(
        'name:text type:text is_array:bool is_exact:bool',
        Object.entries(columns).map(([name, type]) => ({
          name,
          type: type === 'int' ? 'bigint' : 'text',
          is_array: false,
          is_exact: true,
        })),
      )
    },
  ],
]

export const tableOf = (schema: Readonly<Record<string, AppTable>>, name: string | undefined): AppTable =>
  schema[String(name)] ?? { key: null, columns: {} }

registerParser((text) => {
  const found = startupStatements.find(([pattern]) => pattern.test(text))?.[1]
  return found === undefined ? null : nonBlocking(found)
})

/** Returns the key of a row as one string. The values of a composite key are joined with slashes. */
export const keyOf = ({ key }: Pick<AppTable, 'key'>, row: Row): string =>
  (key ?? '')
    .split(',')
    .map((column) => String(row[column]))
    .join('/')

/** Removes the always-true condition in which a statement names the column types that it was generated for. */
export const withoutTypeProbe = (text: string): string =>
  text.replace(/\nwhere \(true or exists .*\)\)\n(and )?/, (_, and: string | undefined) => (and === undefined ? ' ' : ' where ')).trimEnd()
const parseValue = (type: string | undefined, value: string | null | undefined): Value =>
  type === 'int' ? toInteger(value) : (value ?? null)
const namesIn = (text: string | undefined): string[] => (text ?? '').split(', ').map((name) => name.replaceAll('"', ''))

const select: Parser = (sql, { schema }) => {
  // A simulated read takes its locks before it looks for the rows, so it never skips a replaced row.
  const text = withoutTypeProbe(sql).replace(
    /^select (?:\(headrace_row\)|from \(select).*::int from ("\w+") as t (.*)\) as locked$/s,
    'select * from $1 $2',
  )
  const found = /^select \* from "(\w+)" where "(\w+)" = (any\()?\$1/.exec(text)
  if (found === null) return null
  const [, table = '', column = '', manyMarker] = found
  const { columns, key } = tableOf(schema, table)
  const columnSpec = Object.entries(columns)
    .map((each) => each.join(':'))
    .join(' ')
  const locks = / for (no key )?update/.test(text)
  return function* (session, [value]) {
    const wanted = (manyMarker === undefined ? [value] : parseArray(value)).map((each) => parseValue(columns[column], each))
    if (text.includes(' order by ')) wanted.sort()
    if (locks) for (const each of wanted) yield* session.lock(table, each as string)
    const rows =
      column === key
        ? wanted.map((each) => session.get(table, each as string)).filter((row) => row !== undefined)
        : session.all(table).filter((row) => wanted.includes(row[column] ?? null))
    return rowsOf(columnSpec, rows)
  }
}

const insert: Parser = (sql, { schema }) => {
  const text = withoutTypeProbe(sql)
  const found =
    /^insert into "(\w+)"(?: as t)? \(([^)]*)\) overriding system value select .*?(?: on conflict \("\w+"\) do update set (.*)| on conflict do nothing)?$/.exec(
      text,
    )
  if (found === null) return null
  const [, table = '', columnList, changes] = found
  const { columns, key } = tableOf(schema, table)
  const insertedColumns = namesIn(columnList)
  const isMany = text.includes('from unnest')
  const adds = new Set([...(changes ?? '').matchAll(/"(\w+)" = t\."\w+" \+/g)].map(([, name]) => name))
  const mergeRows = (before: Row, row: Row): Row =>
    Object.fromEntries(
      Object.keys(columns).map((name) => [
        name,
        adds.has(name) ? Number(before[name]) + Number(row[name]) : (row[name] ?? before[name] ?? null),
      ]),
    )
  const ignores = text.endsWith('do nothing')
  const statement: Statement = function* (session, values) {
    const lists = values.map((value) => (isMany ? parseArray(value) : [value]))
    let count = 0
    for (const i of (lists[0] ?? []).keys()) {
      const row: Row = Object.fromEntries(insertedColumns.map((name, index) => [name, parseValue(columns[name], lists[index]?.[i])]))
      const at = key === null ? session.server.nextId() : keyOf({ key }, row)
      const onConflict = changes !== undefined ? (before: Row) => mergeRows(before, row) : ignores ? () => null : undefined
      count += Number(yield* session.insert(table, at, row, `${table}_pkey`, onConflict))
    }
    return commandTag('INSERT 0', count)
  }
  return statement
}

/**
 * Parses an UPDATE. The parameters are either the values of one row, or one array per column for several rows. No two
 * rows have the same key.
 */
const update: Parser = (sql, { schema }) => {
  const found = /^update "(\w+)" as t set (.*?)( from unnest.*)? where t\."(\w+)" = (\S+)$/.exec(withoutTypeProbe(sql))
  if (found === null) return null
  const [, table = '', assignments = '', manyMarker, key = '', keyValue = ''] = found
  const { columns, key: primaryKey } = tableOf(schema, table)
  const set = assignments.split(', ').map((each) => /^"(\w+)" = (\$\d+::\w+|s\.c\d+)$/.exec(each))
  if (key !== primaryKey || !set.every((each) => each !== null)) return null
  // The first parameter is called `$1` in a statement for one row, and `s.c0` in a statement for several.
  const parameterIndex = (value = ''): number => Number(/\d+/.exec(value)?.[0]) - (manyMarker === undefined ? 1 : 0)
  return function* (session, values) {
    const lists = values.map((value) => (manyMarker === undefined ? [value] : parseArray(value)))
    let count = 0
    for (const [i, at] of (lists[parameterIndex(keyValue)] ?? []).entries()) {
      const changes = Object.fromEntries(
        set.map(([, name = '', value]) => [name, parseValue(columns[name], lists[parameterIndex(value)]?.[i])]),
      )
      if ((yield* session.change(table, String(at), (row) => ({ ...row, ...changes }))) !== null) count += 1
    }
    return commandTag('UPDATE', count)
  }
}

registerParser(select)
registerParser(update)
registerParser(insert)
