/** Simulates the statements of src/home/postgres/partition-layout.ts. The schemas of all partitions exist from the start. */
import { selectRoot } from '../../../dist/home/postgres/partition-layout.js'
import * as home from '../../../dist/home/postgres/statements.js'
import { schemaOf } from './schemas.ts'
import { commandTag, nonBlocking, register, registerParser, rowsOf } from './statement.ts'

const homeKey = 1

register(
  selectRoot(),
  nonBlocking((session) => rowsOf('app:text queue:text positions:text', session.all('headrace_home'))),
)
register(
  home.positions(),
  nonBlocking((session) => rowsOf('positions:text', session.all('headrace_home'))),
)
register(home.savePositions(''), function* (session, [positions = null]) {
  yield* session.change('headrace_home', homeKey, (row) => ({ ...row, positions }))
  return commandTag('UPDATE', 1)
})
register(home.replaceLayout('', ''), function* (session, [before, positions = null]) {
  const replaced = yield* session.change('headrace_home', homeKey, (row) =>
    row['positions'] === before ? { ...row, positions, epoch: Number(row['epoch']) + 1 } : undefined,
  )
  return rowsOf('?column?:int', replaced === null ? [] : [{ '?column?': 1 }], `UPDATE ${replaced === null ? 0 : 1}`)
})

registerParser((text) => {
  if (text.startsWith('select pg_postmaster_start_time()::text as server'))
    return nonBlocking(({ server: { name, startedAt } }) =>
      rowsOf('server:text database:text connections:int', [{ server: `${name} ${startedAt}`, database: 'sim', connections: 10_000 }]),
    )
  if (!text.startsWith('select nspname from pg_class')) return null
  return nonBlocking(({ server }) =>
    rowsOf(
      'nspname:text',
      Array.from({ length: server.partitionCount }, (_, index) => ({ nspname: schemaOf(index) })),
    ),
  )
})
