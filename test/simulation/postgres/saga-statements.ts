/**
 * Simulates the database methods and SQL statements that the saga log and the barriers of services use in their
 * separate databases. A barrier is a table with which a service detects duplicate calls.
 */
import { inaccessibleTablesSql } from '../../../dist/connections/postgres/row-security.js'
import type { AppTable, Result, Session } from './contract.ts'
import { nonBlocking, commandTag, type Parser, registerParser, rowsOf, toInteger } from './statement.ts'
import { keyOf, withoutTypeProbe, tableOf } from './app-statements.ts'
import { parseArray, type Row, type Value } from './wire.ts'

const text = 'text'
const int = 'int'

/**
 * The tables that src/components/transaction creates, plus `effect`, which records the operations that the services execute.
 * `effect` has no key, so that an operation that ran twice is visible.
 */
export const sagaSchema = {
  saga_run: {
    key: 'id',
    columns: {
      id: text,
      name: text,
      gid: text,
      input: text,
      status: text,
      owner: text,
      epoch: int,
      records: int,
      error: text,
      started_at: int,
      changed_at: int,
    },
  },
  saga_record: { key: 'id,seq', columns: { id: text, seq: int, body: text } },
  saga_owner: { key: 'owner', columns: { owner: text, beats: int } },
  saga_barrier: {
    key: 'gid,branch,operation',
    columns: { gid: text, branch: text, operation: text, by_operation: text, answer: text, at: int },
  },
  effect: { key: null, columns: { gid: text, branch: text, operation: text } },
} as const satisfies Record<string, AppTable>

const parseValue = (type: string | undefined, value: string | null | undefined): Value =>
  type === int ? toInteger(value) : (value ?? null)
const columnSpec = (table: AppTable, names: readonly string[]): string => names.map((name) => `${name}:${table.columns[name]}`).join(' ')
const sortedBy = (rows: readonly Row[], column: string): Row[] => [...rows].sort((a, b) => ((a[column] ?? '') < (b[column] ?? '') ? -1 : 1))

/** Parses a SELECT of some columns, from the rows in which one column has one of the given values. */
const selectColumns: Parser = (sql, { schema }) => {
  const found = /^select ("[\w", ]+) from "(\w+)" where "(\w+)" = (any\()?\$1/.exec(withoutTypeProbe(sql))
  if (found === null) return null
  const [, names = '', name = '', column = '', many] = found
  const table = tableOf(schema, name)
  const wanted = names.replaceAll('"', '').split(', ')
  return nonBlocking((session, [value]) => {
    const values = (many === undefined ? [value] : parseArray(value)).map((each) => parseValue(table.columns[column], each))
    return rowsOf(
      columnSpec(table, wanted),
      session.all(name).filter((row) => values.includes(row[column] ?? null)),
    )
  })
}

/** Parses a SELECT of rows by a composite key. */
const selectKeys: Parser = (sql, { schema }) => {
  const found = /^select t\.\* from "(\w+)" as t where (.*)$/.exec(withoutTypeProbe(sql))
  if (found === null) return null
  const [, name = '', condition = ''] = found
  const table = tableOf(schema, name)
  const conditions = [...condition.matchAll(/t\."(\w+)" = \$(\d+)/g)].map(([, column = '', index]) => [column, Number(index) - 1] as const)
  return nonBlocking((session, values) =>
    rowsOf(
      columnSpec(table, Object.keys(table.columns)),
      session
        .all(name)
        .filter((row) => conditions.every(([column, index]) => row[column] === parseValue(table.columns[column], values[index]))),
    ),
  )
}

const update: Parser = (sql, { schema }) => {
  const found = /^update "(\w+)" as t set (.*?)(?: from unnest\(.*\) as s \(.*\))? where (.*)$/.exec(withoutTypeProbe(sql))
  if (found === null) return null
  const [, name = '', assignments = '', condition = ''] = found
  const table = tableOf(schema, name)
  const isMany = sql.includes(' from unnest(')
  const parameterIndexes = (part: string): (readonly [string, number])[] =>
    [...part.matchAll(/"(\w+)" = (?:\$(\d+)|s\.c(\d+))/g)].map(([, column = '', value, index]) => [
      column,
      value === undefined ? Number(index) : Number(value) - 1,
    ])
  const [changed, matched] = [parameterIndexes(assignments), parameterIndexes(condition)]
  return function* (session, values) {
    const lists = values.map((value) => (isMany ? parseArray(value).map((each) => (each === 'NULL' ? null : each)) : [value]))
    const rowAt = (at: readonly (readonly [string, number])[], i: number): Row =>
      Object.fromEntries(at.map(([column, index]) => [column, parseValue(table.columns[column], lists[index]?.[i])]))
    let count = 0
    for (const i of (lists[0] ?? []).keys()) {
      const key = keyOf(table, rowAt(matched, i))
      count += Number((yield* session.change(name, key, (row) => ({ ...row, ...rowAt(changed, i) }))) !== null)
    }
    return commandTag('UPDATE', count)
  }
}

const remove: Parser = (sql, { schema }) => {
  const found = /^delete from "(\w+)" where "(\w+)" = (any\()?\$1/.exec(withoutTypeProbe(sql))
  if (found === null) return null
  const [, name = '', column = '', many] = found
  const table = tableOf(schema, name)
  return function* (session, [value]) {
    const values = (many === undefined ? [value] : parseArray(value)).map((each) => parseValue(table.columns[column], each))
    const deleted = session.all(name).filter((row) => values.includes(row[column] ?? null))
    for (const row of deleted) yield* session.change(name, keyOf(table, row), () => null)
    return commandTag('DELETE', deleted.length)
  }
}

/**
 * The following code simulates the SQL templates of src/components/transaction/orchestrator/sql-saga-log.ts. Each template is
 * matched with its whitespace collapsed to one line.
 */
const running = (session: Session): Row[] => session.all('saga_run').filter(({ status }) => status === 'running')
const ids = (rows: readonly Row[], limit: unknown): Result => rowsOf('id:text', rows.slice(0, Number(limit)))
const templates: Readonly<Record<string, ReturnType<Parser>>> = {
  "select id from saga_run where status = 'running' and owner = $1 and name = $2 order by changed_at, id limit $3": nonBlocking(
    (session, [owner, name, limit]) =>
      ids(
        sortedBy(
          running(session).filter((row) => row['owner'] === owner && row['name'] === name),
          'changed_at',
        ),
        limit,
      ),
  ),
  "select id from saga_run where status = $1 and owner = '' and changed_at < $2 order by changed_at limit $3": nonBlocking(
    (session, [status, before, limit]) =>
      ids(
        session
          .all('saga_run')
          .filter((row) => row['status'] === status && row['owner'] === '' && Number(row['changed_at']) < Number(before)),
        limit,
      ),
  ),
  'select body from saga_record where id = $1 order by seq': nonBlocking((session, [id]) =>
    rowsOf(
      'body:text',
      sortedBy(
        session.all('saga_record').filter((row) => row['id'] === id),
        'seq',
      ),
    ),
  ),
  [inaccessibleTablesSql(['saga_run', 'saga_record']).replaceAll(/\s+/g, ' ')]: nonBlocking(() =>
    rowsOf('hidden:text', [{ hidden: null }]),
  ),
  'select owner, beats from saga_owner': nonBlocking((session) => rowsOf('owner:text beats:int', session.all('saga_owner'))),
  "select distinct owner from saga_run where status = 'running' and owner <> ''": nonBlocking((session) =>
    rowsOf(
      'owner:text',
      [...new Set(running(session).map(({ owner }) => String(owner)))].filter((owner) => owner !== '').map((owner) => ({ owner })),
    ),
  ),
  "update saga_run set owner = '' where status = 'running' and owner = $1": function* (session, [owner]) {
    const orphaned = running(session).filter((row) => row['owner'] === owner)
    const isOrphaned = (row: Row): boolean => row['status'] === 'running' && row['owner'] === owner
    for (const { id } of orphaned)
      yield* session.change('saga_run', String(id), (row) => (isOrphaned(row) ? { ...row, owner: '' } : undefined))
    return commandTag('UPDATE', orphaned.length)
  },
}

for (const parser of [selectColumns, selectKeys, update, remove]) registerParser(parser)
registerParser((sql) => templates[sql.replaceAll(/\s+/g, ' ').trim()] ?? null)
