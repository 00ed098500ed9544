/**
 * Simulates the statements of src/home/postgres/statements.ts for blocked keys, dead letters, and the cache keys that
 * batches have invalidated.
 */
import * as home from '../../../dist/home/postgres/statements.js'
import type { Session } from './contract.ts'
import { nonBlocking, commandTag, register, rowsOf, toInteger } from './statement.ts'
import { parseArray, type Row } from './wire.ts'

register(home.blockKeys([]), function* (session, [keys, times]) {
  const at = parseArray(times)
  const rows: Row[] = []
  for (const [i, key] of parseArray(keys).entries()) {
    const row = { key, retry_at: at[i] === 'NULL' ? null : toInteger(at[i]) }
    let added = true
    yield* session.insert('headrace_blocked_key', key, row, '', () => {
      added = false
      return row
    })
    rows.push({ added })
  }
  return rowsOf('added:bool', rows, `INSERT 0 ${rows.length}`)
})
register(home.blockKeysIfFree([]), function* (session, [keys]) {
  let added = 0
  for (const key of parseArray(keys))
    if (yield* session.insert('headrace_blocked_key', key, { key, retry_at: 0 }, '', () => null)) added += 1
  return commandTag('INSERT 0', added)
})
register(home.freeEmptyKeys([], []), function* (session, [keys, positions]) {
  const leaving = new Set(parseArray(positions).map(Number))
  const wanted = new Set(parseArray(keys))
  const commands = session.all('headrace_command')
  for (const { position, key } of commands) if (leaving.has(Number(position))) wanted.add(String(key))
  for (const { position, key, parked } of commands) if (parked === true && !leaving.has(Number(position))) wanted.delete(String(key))
  let freed = 0
  for (const key of wanted)
    if ((yield* session.change('headrace_blocked_key', key, (row) => (row['retry_at'] === null ? undefined : null))) !== null) freed += 1
  return commandTag('DELETE', freed)
})
register(
  home.blockedKeys(),
  nonBlocking((session) => {
    const commands = session.all('headrace_command')
    const parked = (blocked: unknown): number => commands.filter((row) => row['parked'] === true && row['key'] === blocked).length
    const rows = session.all('headrace_blocked_key').map((row) => ({ ...row, parked: parked(row['key']) }) as typeof row)
    return rowsOf(
      'key:text retry_at:int parked:int',
      rows.sort((a, b) => (String(a['key']) < String(b['key']) ? -1 : 1)),
    )
  }),
)

const deadLettersOf = (session: Session): Row[] =>
  session.all('headrace_dead_letter').sort((a, b) => Number(a['position']) - Number(b['position']))
const deadLettersAt = (session: Session, positions: string | null | undefined): Row[] =>
  deadLettersOf(session).filter(({ position }) => parseArray(positions).includes(String(position)))

register(home.insertDeadLetters([]), function* (session, [positions, keys, blocks, deadLetters]) {
  const [keyOf, blocksOf, deadLetterOf] = [parseArray(keys), parseArray(blocks), parseArray(deadLetters)]
  for (const [i, position] of parseArray(positions).map(Number).entries()) {
    const row = { position, key: String(keyOf[i]), blocks: blocksOf[i] === 'true', letter: String(deadLetterOf[i]) }
    yield* session.insert('headrace_dead_letter', position, row, 'headrace_dead_letter_pkey')
  }
  return commandTag('INSERT 0', keyOf.length)
})
register(
  home.deadLetters(0, 0),
  nonBlocking((session, [after, limit]) => {
    const deadLetters = deadLettersOf(session).filter(({ position }) => Number(position) > Number(after))
    return rowsOf('letter:text', deadLetters.slice(0, Number(limit)))
  }),
)
register(
  home.deadLetterAt(0),
  nonBlocking((session, [position]) => {
    const row = session.get('headrace_dead_letter', Number(position))
    return rowsOf('letter:text', row === undefined ? [] : [row])
  }),
)
register(
  home.deadLettersAt([]),
  nonBlocking((session, [positions]) => rowsOf('letter:text', deadLettersAt(session, positions))),
)
register(
  home.deadLetterBytes([]),
  nonBlocking((session, [positions]) => {
    const sizeOf = ({ position = null, letter }: Row): Row => ({ position, bytes: Buffer.byteLength(String(letter)) })
    return rowsOf('position:int bytes:int', deadLettersAt(session, positions).map(sizeOf))
  }),
)
register(
  home.blockingDeadLetters([], []),
  nonBlocking((session, [keys, leaving]) => {
    const blocking = deadLettersOf(session).filter(({ blocks, position }) => blocks && !parseArray(leaving).includes(String(position)))
    return rowsOf(
      'position:int key:text',
      parseArray(keys).flatMap((key) => blocking.filter((row) => row['key'] === key).slice(0, 1)),
    )
  }),
)
register(home.deleteDeadLetters([]), function* (session, [positions]) {
  const rows = deadLettersAt(session, positions)
  for (const { position } of rows) yield* session.change('headrace_dead_letter', Number(position), () => null)
  return commandTag('DELETE', rows.length)
})

register(home.insertInvalidations(1, []), function* (session, [place, batch, keys]) {
  const row = { place: toInteger(place), batch: toInteger(batch), keys: keys ?? null }
  return commandTag('INSERT 0', Number(yield* session.insert('headrace_stale', Number(place), row, '', () => row)))
})
register(home.saveUnfinishedBatches([]), function* (session, values) {
  for (const [i, keys] of values.entries()) {
    const row = { place: -1 - i, batch: 0, keys }
    yield* session.insert('headrace_stale', row.place, row, '', () => row)
  }
  return commandTag('INSERT 0', values.length)
})
register(
  home.unfinishedBatches(),
  nonBlocking((session) =>
    rowsOf(
      'keys:text',
      [-1, -2].map((place) => session.get('headrace_stale', place)).filter((row) => row !== undefined),
    ),
  ),
)
