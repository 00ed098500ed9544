/**
 * Simulates the statements of src/home/postgres/outcome-statements.ts. The simulation omits two cases that never occur
 * in it: outcome tables of schema version 1, and a segment of the outcome index that has filled up.
 */
import { firstLocatedTable, outcomeTables } from '../../../dist/databases/postgres/system-tables/home-tables.js'
import * as home from '../../../dist/home/postgres/outcome-statements.js'
import type { Session, Values } from './contract.ts'
import { nonBlocking, commandTag, register, rowsOf } from './statement.ts'
import { SqlError } from './transaction.ts'
import { parseArray, type Row } from './wire.ts'

const keyOf = ({ locator, position }: Row): string => `${locator} ${position}`
const homeRow = (session: Session): Row => session.all('headrace_home')[0] ?? {}

function rowsByLocator(session: Session, table: string, [locators, ids]: Values): Row[] {
  const rows = new Map(session.all(table).map((row) => [`${row['locator']} ${row['id']}`, row]))
  const wanted = parseArray(ids)
  return parseArray(locators)
    .map((locator, i) => rows.get(`${locator} ${wanted[i]}`))
    .filter((row) => row !== undefined)
}

for (const [n, table] of outcomeTables.entries()) {
  if (n < firstLocatedTable) continue
  register(
    home.outcomesAt(n, []),
    nonBlocking((session, values) =>
      rowsOf('locator:int id:text status:text digest:text body:text position:int at:int', rowsByLocator(session, table, values)),
    ),
  )
  register(home.insertOutcomes(n, [], []), function* (session, values) {
    const [ids = [], statuses = [], digests = [], bodies = [], positions = [], times = [], locators = []] = values.map(parseArray)
    for (const [i, id] of ids.entries()) {
      const texts = { id, status: statuses[i], digest: digests[i], body: bodies[i] } as Row
      const row = { ...texts, position: Number(positions[i]), at: Number(times[i]), locator: Number(locators[i]) }
      yield* session.insert(table, keyOf(row), row, `${table}_pkey`)
    }
    return commandTag('INSERT 0', ids.length)
  })
  register(home.deleteAt(n, []), function* (session, values) {
    let deleted = 0
    for (const row of rowsByLocator(session, table, values))
      if ((yield* session.change(table, keyOf(row), () => null)) !== null) deleted += 1
    return commandTag('DELETE', deleted)
  })
  register(
    home.locatorsAfter(n, 0, 0),
    nonBlocking((session, [after, limit]) => {
      const all = session.all(table).map(({ locator }) => Number(locator))
      const page = all
        .filter((locator) => locator > Number(after))
        .sort((a, b) => a - b)
        .slice(0, Number(limit))
      const locators = page.map((locator) => locator.toString(16).padStart(16, '0')).join('') || null
      return rowsOf('owner:text last:int locators:text', [
        { owner: homeRow(session)['owner'] ?? null, last: page.at(-1) ?? null, locators },
      ])
    }),
  )
  for (const lock of [home.lockTableForWrite(n), home.lockTableNoWait(n)])
    register(
      lock,
      nonBlocking(() => ({ tag: 'LOCK TABLE' })),
    )
  register(
    home.truncate(n),
    nonBlocking((session) => {
      for (const row of session.all(table)) session.write(table, keyOf(row), null)
      return { tag: 'TRUNCATE TABLE' }
    }),
  )
}

register(
  home.deletePages(0)[1] as { text: string },
  nonBlocking(() => commandTag('DELETE', 0)),
)

register(
  home.mustBeSpent(0),
  nonBlocking((session, [table]) => {
    const { spent } = JSON.parse(String(homeRow(session)['turns'])) as { spent: number[] }
    if (!spent.includes(Number(table))) throw new SqlError('22012', 'division by zero')
    return rowsOf('?column?:int', [{ '?column?': 1 }])
  }),
)
