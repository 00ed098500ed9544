/** Simulates the statements of src/home/postgres/statements.ts that store events in home until a queue has accepted them. */
import * as home from '../../../dist/home/postgres/statements.js'
import { nonBlocking, commandTag, register, rowsOf } from './statement.ts'
import { parseArray, type Row } from './wire.ts'

register(home.insertEvents(1, []), function* (session, [first, events]) {
  const values = parseArray(events)
  for (const [i, event] of values.entries()) {
    const n = Number(first) + i
    yield* session.insert('headrace_event', n, { n, event }, 'headrace_event_pkey')
  }
  return commandTag('INSERT 0', values.length)
})
register(
  home.firstEvents(1, 0),
  nonBlocking((session, [limit, after]) => {
    const events = session.all('headrace_event').filter(({ n }) => Number(n) > Number(after))
    return rowsOf('n:int event:text', events.sort((a, b) => Number(a['n']) - Number(b['n'])).slice(0, Number(limit)))
  }),
)
register(
  home.otherEvent([], 0, 0),
  nonBlocking((session, [heads, after, last]) => {
    const others = session
      .all('headrace_event')
      .filter(
        ({ n, event }) =>
          Number(n) > Number(after) && Number(n) <= Number(last) && !parseArray(heads).includes(String(event).split(',')[0] ?? ''),
      )
    return rowsOf('n:int', others.sort((a, b) => Number(a['n']) - Number(b['n'])).slice(0, 1))
  }),
)
register(home.deleteEvents([]), function* (session, [numbers]) {
  const deleted: Row[] = []
  for (const n of parseArray(numbers))
    if ((yield* session.change('headrace_event', Number(n), () => null)) !== null) deleted.push({ '?column?': 1 })
  return rowsOf('?column?:int', deleted, `DELETE ${deleted.length}`)
})
