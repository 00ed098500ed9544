/** The verbs and texts of a saga log and of barriers, in databases of their own. */
import { closedSql } from '../../../dist/connections/postgres/row-security.js'
import type { AppTable, Result, Session } from './contract.ts'
import { atOnce, done, type Reader, read, rowsOf, whole } from './statement.ts'
import { keyOf, shortOf, tableOf } from './app-statements.ts'
import { list, type Row, type Value } from './wire.ts'

const text = 'text'
const int = 'int'

/** As src/transaction makes them. `effect` is what the services do: it has no key, so that what is done twice is seen. */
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

const valueIn = (type: string | undefined, value: string | null | undefined): Value => (type === int ? whole(value) : (value ?? null))
const describedBy = (table: AppTable, names: readonly string[]): string => names.map((name) => `${name}:${table.columns[name]}`).join(' ')
const inOrder = (rows: readonly Row[], column: string): Row[] => [...rows].sort((a, b) => ((a[column] ?? '') < (b[column] ?? '') ? -1 : 1))

/** Some columns of the rows with these values. */
const selectColumns: Reader = (sent, { schema }) => {
  const found = /^select ("[\w", ]+) from "(\w+)" where "(\w+)" = (any\()?\$1/.exec(shortOf(sent))
  if (found === null) return null
  const [, names = '', name = '', column = '', many] = found
  const table = tableOf(schema, name)
  const wanted = names.replaceAll('"', '').split(', ')
  return atOnce((session, [value]) => {
    const values = (many === undefined ? [value] : list(value)).map((each) => valueIn(table.columns[column], each))
    return rowsOf(
      describedBy(table, wanted),
      session.all(name).filter((row) => values.includes(row[column] ?? null)),
    )
  })
}

/** The rows with a key of several columns. */
const selectKeys: Reader = (sent, { schema }) => {
  const found = /^select t\.\* from "(\w+)" as t where (.*)$/.exec(shortOf(sent))
  if (found === null) return null
  const [, name = '', condition = ''] = found
  const table = tableOf(schema, name)
  const asked = [...condition.matchAll(/t\."(\w+)" = \$(\d+)/g)].map(([, column = '', place]) => [column, Number(place) - 1] as const)
  return atOnce((session, values) =>
    rowsOf(
      describedBy(table, Object.keys(table.columns)),
      session.all(name).filter((row) => asked.every(([column, place]) => row[column] === valueIn(table.columns[column], values[place]))),
    ),
  )
}

const update: Reader = (sent, { schema }) => {
  const found = /^update "(\w+)" as t set (.*?)(?: from unnest\(.*\) as s \(.*\))? where (.*)$/.exec(shortOf(sent))
  if (found === null) return null
  const [, name = '', assignments = '', condition = ''] = found
  const table = tableOf(schema, name)
  const isMany = sent.includes(' from unnest(')
  const places = (part: string): (readonly [string, number])[] =>
    [...part.matchAll(/"(\w+)" = (?:\$(\d+)|s\.c(\d+))/g)].map(([, column = '', value, place]) => [
      column,
      value === undefined ? Number(place) : Number(value) - 1,
    ])
  const [changed, matched] = [places(assignments), places(condition)]
  return function* (session, values) {
    const lists = values.map((value) => (isMany ? list(value).map((each) => (each === 'NULL' ? null : each)) : [value]))
    const rowAt = (at: readonly (readonly [string, number])[], i: number): Row =>
      Object.fromEntries(at.map(([column, place]) => [column, valueIn(table.columns[column], lists[place]?.[i])]))
    let count = 0
    for (const i of (lists[0] ?? []).keys()) {
      const key = keyOf(table, rowAt(matched, i))
      count += Number((yield* session.change(name, key, (row) => ({ ...row, ...rowAt(changed, i) }))) !== null)
    }
    return done('UPDATE', count)
  }
}

const remove: Reader = (sent, { schema }) => {
  const found = /^delete from "(\w+)" where "(\w+)" = (any\()?\$1/.exec(shortOf(sent))
  if (found === null) return null
  const [, name = '', column = '', many] = found
  const table = tableOf(schema, name)
  return function* (session, [value]) {
    const values = (many === undefined ? [value] : list(value)).map((each) => valueIn(table.columns[column], each))
    const gone = session.all(name).filter((row) => values.includes(row[column] ?? null))
    for (const row of gone) yield* session.change(name, keyOf(table, row), () => null)
    return done('DELETE', gone.length)
  }
}

/** The templates of src/transaction/orchestrator/participant-log.ts, on one line. */
const running = (session: Session): Row[] => session.all('saga_run').filter(({ status }) => status === 'running')
const ids = (rows: readonly Row[], limit: unknown): Result => rowsOf('id:text', rows.slice(0, Number(limit)))
const templates: Readonly<Record<string, ReturnType<Reader>>> = {
  "select id from saga_run where status = 'running' and owner = $1 and name = $2 order by changed_at, id limit $3": atOnce(
    (session, [owner, name, limit]) =>
      ids(
        inOrder(
          running(session).filter((row) => row['owner'] === owner && row['name'] === name),
          'changed_at',
        ),
        limit,
      ),
  ),
  "select id from saga_run where status = $1 and owner = '' and changed_at < $2 order by changed_at limit $3": atOnce(
    (session, [status, before, limit]) =>
      ids(
        session
          .all('saga_run')
          .filter((row) => row['status'] === status && row['owner'] === '' && Number(row['changed_at']) < Number(before)),
        limit,
      ),
  ),
  'select body from saga_record where id = $1 order by seq': atOnce((session, [id]) =>
    rowsOf(
      'body:text',
      inOrder(
        session.all('saga_record').filter((row) => row['id'] === id),
        'seq',
      ),
    ),
  ),
  [closedSql(['saga_run', 'saga_record']).replaceAll(/\s+/g, ' ')]: atOnce(() => rowsOf('hidden:text', [{ hidden: null }])),
  'select owner, beats from saga_owner': atOnce((session) => rowsOf('owner:text beats:int', session.all('saga_owner'))),
  "select distinct owner from saga_run where status = 'running' and owner <> ''": atOnce((session) =>
    rowsOf(
      'owner:text',
      [...new Set(running(session).map(({ owner }) => String(owner)))].filter((owner) => owner !== '').map((owner) => ({ owner })),
    ),
  ),
  "update saga_run set owner = '' where status = 'running' and owner = $1": function* (session, [owner]) {
    const left = running(session).filter((row) => row['owner'] === owner)
    const isLeft = (row: Row): boolean => row['status'] === 'running' && row['owner'] === owner
    for (const { id } of left) yield* session.change('saga_run', String(id), (row) => (isLeft(row) ? { ...row, owner: '' } : undefined))
    return done('UPDATE', left.length)
  },
}

for (const reader of [selectColumns, selectKeys, update, remove]) read(reader)
read((sent) => templates[sent.replaceAll(/\s+/g, ' ').trim()] ?? null)
