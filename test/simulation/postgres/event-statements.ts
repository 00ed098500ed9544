/** The statements of src/home/postgres/statements.ts: events that wait until a queue has them. */
import * as home from '../../../dist/home/postgres/statements.js'
import { atOnce, done, know, rowsOf } from './statement.ts'
import { list, type Row } from './wire.ts'

know(home.insertEvents(1, []), function* (session, [first, events]) {
  const given = list(events)
  for (const [i, event] of given.entries()) {
    const n = Number(first) + i
    yield* session.insert('headrace_event', n, { n, event }, 'headrace_event_pkey')
  }
  return done('INSERT 0', given.length)
})
know(
  home.firstEvents(1, 0),
  atOnce((session, [limit, after]) => {
    const events = session.all('headrace_event').filter(({ n }) => Number(n) > Number(after))
    return rowsOf('n:int event:text', events.sort((a, b) => Number(a['n']) - Number(b['n'])).slice(0, Number(limit)))
  }),
)
know(
  home.otherEvent([], 0, 0),
  atOnce((session, [heads, after, last]) => {
    const others = session
      .all('headrace_event')
      .filter(
        ({ n, event }) =>
          Number(n) > Number(after) && Number(n) <= Number(last) && !list(heads).includes(String(event).split(',')[0] ?? ''),
      )
    return rowsOf('n:int', others.sort((a, b) => Number(a['n']) - Number(b['n'])).slice(0, 1))
  }),
)
know(home.forgetEvents([]), function* (session, [numbers]) {
  const gone: Row[] = []
  for (const n of list(numbers)) if ((yield* session.change('headrace_event', Number(n), () => null)) !== null) gone.push({ '?column?': 1 })
  return rowsOf('?column?:int', gone, `DELETE ${gone.length}`)
})
