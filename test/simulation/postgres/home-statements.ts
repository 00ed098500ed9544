/** The statements of src/home/postgres/statements.ts: who owns home, and commands that wait. */
import * as home from '../../../dist/home/postgres/statements.js'
import { firstTurns } from '../../../dist/home/postgres/table-rotation.js'
import type { Session } from './contract.ts'
import { atOnce, done, know, rowsOf, whole } from './statement.ts'
import { SqlError } from './transaction.ts'
import { list, type Row } from './wire.ts'

type HomeRow = Parameters<typeof home.moveHome>[0]

const homeKey = 1
const held: HomeRow = {
  owner: '',
  epoch: 0,
  batch: 0,
  position: 0,
  openMs: 0,
  turns: firstTurns,
  tried: null,
  closed: false,
}
const listed = (columns: readonly (string | null)[]): string[][] => columns.map(list)

// Who owns home.

const homeColumns =
  'app:text identity:text node:text owner:text epoch:int batch:int position:int open_ms:int turns:text tried:int closed:bool queue:text'

know(
  home.seeHome(),
  atOnce((session) => rowsOf(homeColumns, session.all('headrace_home'))),
)
know(home.selectHome(), function* (session) {
  if (session.get('headrace_home', homeKey) === undefined) return rowsOf(homeColumns, [])
  yield* session.lock('headrace_home', homeKey)
  return rowsOf(homeColumns, [session.get('headrace_home', homeKey) as Row])
})

know(home.moveHome(held, held), function* (session, [owner, epoch, batch, position, openMs, turns, tried, closed]) {
  const moved = yield* session.change('headrace_home', homeKey, (row) =>
    fence.every((asked) => isAsked(asked, row, { owner, epoch, batch }))
      ? {
          ...row,
          batch: Number(row['batch']) + 1,
          position: whole(position),
          open_ms: whole(openMs),
          turns: turns ?? null,
          tried: whole(tried),
          closed: closed === 'true',
        }
      : undefined,
  )
  if (moved === null) throw new SqlError('22012', 'division by zero')
  return rowsOf('?column?:int', [{ '?column?': 1 }])
})
/** What the fence asks is read from the statement, so that one that asks less lets more pass. */
const fence = (/where (.*) returning 1/.exec(home.moveHome(held, held).text)?.[1] ?? '').split(' and ')
function isAsked(asked: string, row: Row, given: Record<'owner' | 'epoch' | 'batch', string | null | undefined>): boolean {
  if (asked === 'owner = $1') return row['owner'] === given.owner
  if (asked === 'epoch = $2') return row['epoch'] === Number(given.epoch)
  if (asked === 'batch = $3') return row['batch'] === Number(given.batch)
  return true
}

know(
  home.insertHome('', '', '', '', held, null),
  function* (session, [app, identity, secret, node, owner, turns, queue, position, closed]) {
    const texts = { app, identity, secret, node, owner, turns, queue } as Row
    const row: Row = {
      ...texts,
      epoch: 1,
      batch: 0,
      position: whole(position),
      open_ms: 0,
      tried: null,
      closed: closed === 'true',
      successor: null,
    }
    return done('INSERT 0', Number(yield* session.insert('headrace_home', homeKey, row, 'headrace_home_pkey')))
  },
)
know(home.takeHome('', held, null), function* (session, [node, owner, epoch, queue]) {
  yield* session.change('headrace_home', homeKey, (row) => ({
    ...row,
    ...({ node, owner, queue } as Row),
    epoch: whole(epoch),
    closed: false,
    successor: null,
  }))
  return done('UPDATE', 1)
})
know(home.nameSuccessor(''), function* (session, [successor = null]) {
  yield* session.change('headrace_home', homeKey, (row) => ({ ...row, successor }))
  return done('UPDATE', 1)
})
know(home.raiseEpoch('', 0), function* (session, [owner, given]) {
  const epoch = Number(given)
  const before = yield* session.change('headrace_home', homeKey, (row) =>
    row['owner'] === owner && Number(row['epoch']) < epoch ? { ...row, epoch } : undefined,
  )
  return rowsOf('batch:int', before === null ? [] : [before], `UPDATE ${before === null ? 0 : 1}`)
})
know(
  home.ownedBy(''),
  atOnce((session, [owner]) =>
    rowsOf(
      'owner:text',
      session.all('headrace_home').filter((row) => row['owner'] === owner),
    ),
  ),
)

// Commands that wait.

const commands = (session: Session): Row[] => session.all('headrace_command').sort((a, b) => Number(a['position']) - Number(b['position']))

know(
  home.knownAmong([]),
  atOnce((session, [ids]) => {
    const byId = new Map(commands(session).map((row) => [row['id'], row]))
    return rowsOf(
      'id:text position:int digest:text',
      list(ids)
        .map((id) => byId.get(id))
        .filter((row) => row !== undefined),
    )
  }),
)

/** The first of them, up to a number and a size, and at least one. */
function upTo(rows: readonly Row[], limit: unknown, bytesMax: unknown): ReturnType<typeof rowsOf> {
  let sum = 0
  const fits = ({ units }: Row): boolean => {
    sum += Number(units)
    return sum <= Number(bytesMax) || sum === units
  }
  return rowsOf('entry:text', rows.slice(0, Number(limit)).filter(fits))
}
know(
  home.waitingPast(0, 0, 0),
  atOnce((session, [after, limit, bytesMax]) => {
    const past = commands(session).filter(({ position, parked }) => Number(position) > Number(after) && parked === false)
    return upTo(past, limit, bytesMax)
  }),
)
know(
  home.parkedOf({ keys: [], keyLimit: 0, limit: 0, bytesMax: 0 }),
  atOnce((session, [keys, limit, bytesMax, keyLimit]) => {
    const room = new Map(list(keys).map((key) => [key, Number(keyLimit)]))
    const parked = commands(session).filter((row) => {
      const left = room.get(String(row['key'])) ?? 0
      if (row['parked'] !== true || left === 0) return false
      room.set(String(row['key']), left - 1)
      return true
    })
    return upTo(parked, limit, bytesMax)
  }),
)
know(
  home.oldest(),
  atOnce((session) => rowsOf('entry:text', commands(session).slice(0, 1))),
)
know(
  home.counts(),
  atOnce((session) => {
    const waiting = commands(session)
    const events = session.all('headrace_event')
    return rowsOf('waiting:int waitingBytes:int parked:int blockedKeys:int dead:int events:int deadEvents:int lastEvent:int', [
      {
        waiting: waiting.length,
        waitingBytes: waiting.reduce((sum, { units }) => sum + Number(units), 0),
        parked: waiting.filter(({ parked }) => parked).length,
        blockedKeys: session.all('headrace_blocked_key').length,
        dead: session.all('headrace_dead_letter').length,
        events: events.length,
        // Every event of a simulation can go out.
        deadEvents: 0,
        lastEvent: events.reduce((last, { n }) => Math.max(last, Number(n)), 0),
      },
    ])
  }),
)
know(
  home.commandsAt([]),
  atOnce((session, [positions]) => {
    const wanted = new Set(list(positions).map(Number))
    return rowsOf(
      'entry:text',
      commands(session).filter(({ position }) => wanted.has(Number(position))),
    )
  }),
)
know(home.insertCommands([], false), function* (session, [positions, ids, keys, parked, ...others]) {
  const [digests = [], units = [], entries = []] = listed(others)
  const [idOf, keyOf] = [list(ids), list(keys)]
  for (const [i, position] of list(positions).map(Number).entries()) {
    const texts = { id: idOf[i], key: keyOf[i], digest: digests[i], entry: entries[i] } as Row
    if (session.all('headrace_command').some(({ id }) => id === texts['id'])) {
      const constraint = 'headrace_command_id_key'
      throw new SqlError('23505', `duplicate key value violates unique constraint "${constraint}"`, constraint)
    }
    const row = { ...texts, position, parked: parked === 'true', units: Number(units[i]) }
    yield* session.insert('headrace_command', position, row, 'headrace_command_pkey')
  }
  return done('INSERT 0', idOf.length)
})
know(home.takeCommands([]), function* (session, [positions]) {
  const gone: Row[] = []
  for (const position of list(positions)) {
    const row = yield* session.change('headrace_command', Number(position), () => null)
    if (row !== null) gone.push(row)
  }
  return rowsOf('parked:bool units:int', gone, `DELETE ${gone.length}`)
})
