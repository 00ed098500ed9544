/** The statements of src/home/postgres/outcome-statements.ts. No simulation has tables of version 1, or a segment that is complete. */
import { firstLocatedTable, outcomeTables } from '../../../dist/databases/postgres/system-tables/home-tables.js'
import * as home from '../../../dist/home/postgres/outcome-statements.js'
import type { Session, Values } from './contract.ts'
import { atOnce, done, know, rowsOf } from './statement.ts'
import { SqlError } from './transaction.ts'
import { list, type Row } from './wire.ts'

const keyOf = ({ locator, position }: Row): string => `${locator} ${position}`
const homeRow = (session: Session): Row => session.all('headrace_home')[0] ?? {}

function located(session: Session, table: string, [locators, ids]: Values): Row[] {
  const rows = new Map(session.all(table).map((row) => [`${row['locator']} ${row['id']}`, row]))
  const wanted = list(ids)
  return list(locators)
    .map((locator, i) => rows.get(`${locator} ${wanted[i]}`))
    .filter((row) => row !== undefined)
}

for (const [n, table] of outcomeTables.entries()) {
  if (n < firstLocatedTable) continue
  know(
    home.outcomesAt(n, []),
    atOnce((session, values) =>
      rowsOf('locator:int id:text status:text digest:text body:text position:int at:int', located(session, table, values)),
    ),
  )
  know(home.insertOutcomes(n, [], []), function* (session, values) {
    const [ids = [], statuses = [], digests = [], bodies = [], positions = [], times = [], locators = []] = values.map(list)
    for (const [i, id] of ids.entries()) {
      const texts = { id, status: statuses[i], digest: digests[i], body: bodies[i] } as Row
      const row = { ...texts, position: Number(positions[i]), at: Number(times[i]), locator: Number(locators[i]) }
      yield* session.insert(table, keyOf(row), row, `${table}_pkey`)
    }
    return done('INSERT 0', ids.length)
  })
  know(home.forgetAt(n, []), function* (session, values) {
    let deleted = 0
    for (const row of located(session, table, values)) if ((yield* session.change(table, keyOf(row), () => null)) !== null) deleted += 1
    return done('DELETE', deleted)
  })
  know(
    home.locatorsAfter(n, 0, 0),
    atOnce((session, [after, limit]) => {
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
  for (const lock of [home.holdTable(n), home.takeTable(n)])
    know(
      lock,
      atOnce(() => ({ tag: 'LOCK TABLE' })),
    )
  know(
    home.truncate(n),
    atOnce((session) => {
      for (const row of session.all(table)) session.transaction?.write(table, keyOf(row), null)
      return { tag: 'TRUNCATE TABLE' }
    }),
  )
}

know(
  home.deletePages(0)[1] as { text: string },
  atOnce(() => done('DELETE', 0)),
)

know(
  home.mustBeSpent(0),
  atOnce((session, [table]) => {
    const { spent } = JSON.parse(String(homeRow(session)['turns'])) as { spent: number[] }
    if (!spent.includes(Number(table))) throw new SqlError('22012', 'division by zero')
    return rowsOf('?column?:int', [{ '?column?': 1 }])
  }),
)
