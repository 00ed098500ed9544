/** Simulates the statements of src/home/postgres/follow-up-statements.ts. The simulated home is never copied, so it has one location. */
import * as home from '../../../dist/home/postgres/follow-up-statements.js'
import type { Result, Session, Statement, Values } from './contract.ts'
import { commandTag, nonBlocking, register, rowsOf, toInteger } from './statement.ts'
import { SqlError } from './transaction.ts'
import { parseArray, type Row } from './wire.ts'

const table = 'headrace_follow_up'
const homeKey = 1
const samplePage = { lane: '', after: { due: 1, number: 0 }, until: 1, limit: 0, bytesMax: 0 }
const [selectDue = '', selectNextDue = ''] = home.duePage(samplePage)

const byNumber = (a: Row, b: Row): number => Number(a['number']) - Number(b['number'])
const byPlace = (a: Row, b: Row): number => Number(a['due']) - Number(b['due']) || byNumber(a, b)
const laneOf = (session: Session, lane: unknown): Row[] =>
  session
    .all(table)
    .filter((row) => row['lane'] === lane && row['due'] !== null)
    .sort(byPlace)

function dueRows(session: Session, [lane, due, number, until, limit]: Values): Row[] {
  const after = { due: Number(due), number: Number(number) }
  return laneOf(session, lane)
    .filter((row) => byPlace(row, after) > 0 && Number(row['due']) <= Number(until))
    .slice(0, Number(limit))
}

/** Returns the first rows, up to the row with which their size reaches `bytesMax`. */
function limitedRows(rows: readonly Row[], bytesMax: unknown): Row[] {
  const page: Row[] = []
  let before = 0
  for (const row of rows) {
    if (before < Number(bytesMax)) page.push({ ...row, before })
    before += Buffer.byteLength(String(row['body']))
  }
  return page
}

const pageOf = (rows: readonly Row[], bytesMax: unknown): Result =>
  rowsOf('number:int due:int body:text before:int', limitedRows(rows, bytesMax))

const rowsAfter = (session: Session, after: unknown): Row[] =>
  session
    .all(table)
    .filter(({ number }) => Number(number) > Number(after))
    .sort(byNumber)

register(
  selectDue,
  nonBlocking((session, values) => pageOf(dueRows(session, values), values[5])),
)
register(
  home.countDueFollowUps(samplePage),
  nonBlocking((session, values) => rowsOf('count:int', [{ count: dueRows(session, values).length }])),
)
register(
  selectNextDue,
  nonBlocking((session, [lane, until]) => {
    const later = laneOf(session, lane).filter(({ due }) => Number(due) > Number(until))
    return rowsOf('due:int', later.slice(0, 1))
  }),
)
for (const filter of [{}, { name: '' }, { until: 0 }])
  register(
    home.listFollowUps({ after: 0, limit: 0, ...filter }),
    nonBlocking((session, [after, name, until, command, keyMember, limit, bytesMax]) => {
      const matches = (row: Row): boolean =>
        (name === null || row['name'] === name) &&
        (until === null || Number(row['number']) <= Number(until)) &&
        (command === null || row['command'] === command) &&
        (keyMember === null || String(row['body']).includes(String(keyMember)))
      return pageOf(rowsAfter(session, after).filter(matches).slice(0, Number(limit)), bytesMax)
    }),
  )
register(
  home.followUpRangeEnd(0),
  nonBlocking((session, [after, limit, bytesMax]) => {
    const last = limitedRows(rowsAfter(session, after).slice(0, Number(limit)), bytesMax).at(-1)
    return rowsOf('number:int', [{ number: last?.['number'] ?? null }])
  }),
)
register(
  home.followUpGroups(),
  nonBlocking((session) => {
    const groups = new Map<string, Row>()
    for (const { lane = null, command = null } of session.all(table)) {
      const key = `${lane} ${command}`
      groups.set(key, { lane, command, count: Number(groups.get(key)?.['count'] ?? 0) + 1 })
    }
    return rowsOf('lane:text command:text count:int', [...groups.values()])
  }),
)
register(
  home.acceptedFollowUps(),
  nonBlocking((session) =>
    rowsOf(
      'number:int name:text',
      session.all(table).filter(({ due }) => due === null),
    ),
  ),
)

register(
  home.followUpState(),
  nonBlocking((session) => rowsOf('schedules:text is_original:bool', session.all('headrace_home'))),
)
register(home.saveSchedules(''), function* (session, [schedules = null]) {
  yield* session.change('headrace_home', homeKey, (row) => ({ ...row, schedules }))
  return commandTag('UPDATE', 1)
})
register(home.saveLocation(), function* (session) {
  yield* session.change('headrace_home', homeKey, (row) => ({ ...row, is_original: true }))
  return commandTag('UPDATE', 1)
})

register(home.insertFollowUps([]), function* (session, values) {
  const columns = values.map((value) => parseArray(value).map((item) => (item === 'NULL' ? null : item)))
  const count = columns[0]?.length ?? 0
  for (let i = 0; i < count; i++) {
    const [number, lane = null, due, name = null, command = null, body = null] = columns.map((column) => column[i])
    if (name !== null && session.all(table).some((row) => row['name'] === name)) {
      const constraint = `${table}_name`
      throw new SqlError('23505', `duplicate key value violates unique constraint "${constraint}"`, constraint)
    }
    const row = { number: Number(number), lane, due: toInteger(due), name, command, body }
    yield* session.insert(table, row.number, row, `${table}_pkey`)
  }
  return commandTag('INSERT 0', count)
})

/** Changes the rows whose `column` has one of the values in the statement's only parameter. If `next` returns null, the row is deleted. */
const changeWhere = (column: string, tag: string, next: (row: Row) => Row | null): Statement =>
  function* (session, [list]) {
    const wanted = new Set(parseArray(list))
    let count = 0
    for (const row of session.all(table))
      if (wanted.has(String(row[column])) && (yield* session.change(table, Number(row['number']), next)) !== null) count += 1
    return commandTag(tag, count)
  }
register(
  home.deleteFollowUps([]),
  changeWhere('number', 'DELETE', () => null),
)
register(
  home.deleteNamedFollowUps([]),
  changeWhere('name', 'DELETE', () => null),
)
register(
  home.rescheduleFollowUps([]),
  changeWhere('number', 'UPDATE', (row) => ({ ...row, due: 0 })),
)
