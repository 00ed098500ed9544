/** The statements of src/home/postgres/statements.ts: blocked keys, dead letters, and what batches made old. */
import * as home from '../../../dist/home/postgres/statements.js'
import { atOnce, done, know, rowsOf, whole } from './statement.ts'
import { list, type Row } from './wire.ts'

know(home.block([]), function* (session, [keys, times]) {
  const at = list(times)
  const rows: Row[] = []
  for (const [i, key] of list(keys).entries()) {
    const row = { key, retry_at: at[i] === 'NULL' ? null : whole(at[i]) }
    let added = true
    yield* session.insert('headrace_blocked_key', key, row, '', () => {
      added = false
      return row
    })
    rows.push({ added })
  }
  return rowsOf('added:bool', rows, `INSERT 0 ${rows.length}`)
})
know(home.blockFor([]), function* (session, [keys]) {
  let added = 0
  for (const key of list(keys)) if (yield* session.insert('headrace_blocked_key', key, { key, retry_at: 0 }, '', () => null)) added += 1
  return done('INSERT 0', added)
})
know(home.freeEmpty([], []), function* (session, [keys, positions]) {
  const leaving = new Set(list(positions).map(Number))
  const wanted = new Set(list(keys))
  const commands = session.all('headrace_command')
  for (const { position, key } of commands) if (leaving.has(Number(position))) wanted.add(String(key))
  for (const { position, key, parked } of commands) if (parked === true && !leaving.has(Number(position))) wanted.delete(String(key))
  let freed = 0
  for (const key of wanted)
    if ((yield* session.change('headrace_blocked_key', key, (row) => (row['retry_at'] === null ? undefined : null))) !== null) freed += 1
  return done('DELETE', freed)
})
know(
  home.blockedKeys(),
  atOnce((session) => {
    const commands = session.all('headrace_command')
    const parked = (blocked: unknown): number => commands.filter((row) => row['parked'] === true && row['key'] === blocked).length
    const rows = session.all('headrace_blocked_key').map((row) => ({ ...row, parked: parked(row['key']) }) as typeof row)
    return rowsOf(
      'key:text retry_at:int parked:int',
      rows.sort((a, b) => (String(a['key']) < String(b['key']) ? -1 : 1)),
    )
  }),
)

know(home.insertLetters([]), function* (session, [positions, keys, blocks, letters]) {
  const [keyOf, blocksOf, letterOf] = [list(keys), list(blocks), list(letters)]
  for (const [i, position] of list(positions).map(Number).entries()) {
    const row = { position, key: String(keyOf[i]), blocks: blocksOf[i] === 'true', letter: String(letterOf[i]) }
    yield* session.insert('headrace_dead_letter', position, row, 'headrace_dead_letter_pkey')
  }
  return done('INSERT 0', keyOf.length)
})
know(
  home.letters(0, 0),
  atOnce((session, [after, limit]) => {
    const letters = session.all('headrace_dead_letter').filter(({ position }) => Number(position) > Number(after))
    return rowsOf('letter:text', letters.slice(0, Number(limit)))
  }),
)
know(
  home.letterAt(0),
  atOnce((session, [position]) => {
    const row = session.get('headrace_dead_letter', Number(position))
    return rowsOf('letter:text', row === undefined ? [] : [row])
  }),
)

know(home.insertStale(1, []), function* (session, [place, batch, keys]) {
  const row = { place: whole(place), batch: whole(batch), keys: keys ?? null }
  return done('INSERT 0', Number(yield* session.insert('headrace_stale', Number(place), row, '', () => row)))
})
