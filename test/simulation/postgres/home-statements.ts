/** Simulates the statements of src/home/postgres/statements.ts for the ownership of home and for waiting commands. */
import * as home from '../../../dist/home/postgres/statements.js'
import { initialRotation } from '../../../dist/home/postgres/table-rotation.js'
import type { Session } from './contract.ts'
import { nonBlocking, commandTag, register, rowsOf, toInteger } from './statement.ts'
import { SqlError } from './transaction.ts'
import { parseArray, type Row } from './wire.ts'

type HomeRow = Parameters<typeof home.advanceHome>[0]

const homeKey = 1
const sampleHome: HomeRow = {
  owner: '',
  epoch: 0,
  batch: 0,
  position: 0,
  openMs: 0,
  rotation: initialRotation,
  tried: null,
  closed: false,
}
const parseArrays = (columns: readonly (string | null)[]): string[][] => columns.map(parseArray)

// Statements for the ownership of home.

const homeColumns =
  'app:text identity:text node:text owner:text epoch:int batch:int position:int open_ms:int turns:text tried:int closed:bool queue:text'

register(
  home.selectHomeUnlocked(),
  nonBlocking((session) => rowsOf(homeColumns, session.all('headrace_home'))),
)
register(home.selectHomeForUpdate(), function* (session) {
  if (session.get('headrace_home', homeKey) === undefined) return rowsOf(homeColumns, [])
  yield* session.lock('headrace_home', homeKey)
  return rowsOf(homeColumns, [session.get('headrace_home', homeKey) as Row])
})

register(home.advanceHome(sampleHome, sampleHome), function* (session, [owner, epoch, batch, position, openMs, turns, attempted, closed]) {
  const moved = yield* session.change('headrace_home', homeKey, (row) =>
    fenceConditions.every((condition) => meetsCondition(condition, row, { owner, epoch, batch }))
      ? {
          ...row,
          batch: Number(row['batch']) + 1,
          position: toInteger(position),
          open_ms: toInteger(openMs),
          turns: turns ?? null,
          tried: toInteger(attempted),
          closed: closed === 'true',
        }
      : undefined,
  )
  if (moved === null) throw new SqlError('22012', 'division by zero')
  return rowsOf('?column?:int', [{ '?column?': 1 }])
})
/**
 * The conditions of the fence, which refuses the commits of a replaced owner. They are parsed from the real statement,
 * so that weakening the statement also weakens the simulated fence.
 */
const fenceConditions = (/where (.*) returning 1/.exec(home.advanceHome(sampleHome, sampleHome).text)?.[1] ?? '').split(' and ')
function meetsCondition(condition: string, row: Row, expected: Record<'owner' | 'epoch' | 'batch', string | null | undefined>): boolean {
  if (condition === 'owner = $1') return row['owner'] === expected.owner
  if (condition === 'epoch = $2') return row['epoch'] === Number(expected.epoch)
  if (condition === 'batch = $3') return row['batch'] === Number(expected.batch)
  return true
}

register(
  home.insertHome('', '', '', '', sampleHome, null),
  function* (session, [app, identity, secret, node, owner, turns, queue, position, closed]) {
    const texts = { app, identity, secret, node, owner, turns, queue } as Row
    const row: Row = {
      ...texts,
      epoch: 1,
      batch: 0,
      position: toInteger(position),
      open_ms: 0,
      tried: null,
      closed: closed === 'true',
      successor: null,
    }
    return commandTag('INSERT 0', Number(yield* session.insert('headrace_home', homeKey, row, 'headrace_home_pkey')))
  },
)
register(home.takeOverHome('', sampleHome, null), function* (session, [node, owner, epoch, queue]) {
  yield* session.change('headrace_home', homeKey, (row) => ({
    ...row,
    ...({ node, owner, queue } as Row),
    epoch: toInteger(epoch),
    closed: false,
    successor: null,
  }))
  return commandTag('UPDATE', 1)
})
register(home.setSuccessor(''), function* (session, [successor = null]) {
  yield* session.change('headrace_home', homeKey, (row) => ({ ...row, successor }))
  return commandTag('UPDATE', 1)
})
register(home.raiseEpoch('', 0), function* (session, [owner, epochText]) {
  const epoch = Number(epochText)
  const before = yield* session.change('headrace_home', homeKey, (row) =>
    row['owner'] === owner && Number(row['epoch']) < epoch ? { ...row, epoch } : undefined,
  )
  return rowsOf('batch:int', before === null ? [] : [before], `UPDATE ${before === null ? 0 : 1}`)
})
register(
  home.ownedBy(''),
  nonBlocking((session, [owner]) =>
    rowsOf(
      'owner:text',
      session.all('headrace_home').filter((row) => row['owner'] === owner),
    ),
  ),
)

// Statements for the waiting commands that are stored in home.

const commands = (session: Session): Row[] => session.all('headrace_command').sort((a, b) => Number(a['position']) - Number(b['position']))

register(
  home.knownAmong([]),
  nonBlocking((session, [ids]) => {
    const byId = new Map(commands(session).map((row) => [row['id'], row]))
    return rowsOf(
      'id:text position:int digest:text',
      parseArray(ids)
        .map((id) => byId.get(id))
        .filter((row) => row !== undefined),
    )
  }),
)

/** Returns the first rows, up to `limit` rows and `bytesMax` bytes. The first row is returned even if it exceeds `bytesMax`. */
function pageOf(rows: readonly Row[], limit: unknown, bytesMax: unknown): ReturnType<typeof rowsOf> {
  let sum = 0
  const fits = ({ units }: Row): boolean => {
    sum += Number(units)
    return sum <= Number(bytesMax) || sum === units
  }
  return rowsOf('entry:text', rows.slice(0, Number(limit)).filter(fits))
}
register(
  home.waitingAfter(0, 0, 0),
  nonBlocking((session, [after, limit, bytesMax]) => {
    const past = commands(session).filter(({ position, parked }) => Number(position) > Number(after) && parked === false)
    return pageOf(past, limit, bytesMax)
  }),
)
register(
  home.parkedOf({ keys: [], keyLimit: 0, limit: 0, bytesMax: 0 }),
  nonBlocking((session, [keys, limit, bytesMax, keyLimit]) => {
    const remaining = new Map(parseArray(keys).map((key) => [key, Number(keyLimit)]))
    const parked = commands(session).filter((row) => {
      const left = remaining.get(String(row['key'])) ?? 0
      if (row['parked'] !== true || left === 0) return false
      remaining.set(String(row['key']), left - 1)
      return true
    })
    return pageOf(parked, limit, bytesMax)
  }),
)
register(
  home.oldestCommand(),
  nonBlocking((session) => rowsOf('entry:text', commands(session).slice(0, 1))),
)
register(
  home.counts(),
  nonBlocking((session) => {
    const waiting = commands(session)
    const events = session.all('headrace_event')
    return rowsOf(
      'waiting:int waitingBytes:int parked:int blockedKeys:int dead:int followUps:int events:int deadEvents:int lastEvent:int',
      [
        {
          waiting: waiting.length,
          waitingBytes: waiting.reduce((sum, { units }) => sum + Number(units), 0),
          parked: waiting.filter(({ parked }) => parked).length,
          blockedKeys: session.all('headrace_blocked_key').length,
          dead: session.all('headrace_dead_letter').length,
          followUps: session.all('headrace_follow_up').length,
          events: events.length,
          // There are no dead events, because every event in the simulation can be published.
          deadEvents: 0,
          lastEvent: events.reduce((last, { n }) => Math.max(last, Number(n)), 0),
        },
      ],
    )
  }),
)
register(
  home.commandsAt([]),
  nonBlocking((session, [positions]) => {
    const wanted = new Set(parseArray(positions).map(Number))
    return rowsOf(
      'entry:text',
      commands(session).filter(({ position }) => wanted.has(Number(position))),
    )
  }),
)
register(home.insertCommands([], false), function* (session, [positions, ids, keys, parked, ...others]) {
  const [digests = [], units = [], entries = []] = parseArrays(others)
  const [idOf, keyOf] = [parseArray(ids), parseArray(keys)]
  for (const [i, position] of parseArray(positions).map(Number).entries()) {
    const texts = { id: idOf[i], key: keyOf[i], digest: digests[i], entry: entries[i] } as Row
    if (session.all('headrace_command').some(({ id }) => id === texts['id'])) {
      const constraint = 'headrace_command_id_key'
      throw new SqlError('23505', `duplicate key value violates unique constraint "${constraint}"`, constraint)
    }
    const row = { ...texts, position, parked: parked === 'true', units: Number(units[i]) }
    yield* session.insert('headrace_command', position, row, 'headrace_command_pkey')
  }
  return commandTag('INSERT 0', idOf.length)
})
register(home.deleteCommands([]), function* (session, [positions]) {
  const deleted: Row[] = []
  for (const position of parseArray(positions)) {
    const row = yield* session.change('headrace_command', Number(position), () => null)
    if (row !== null) deleted.push(row)
  }
  return rowsOf('parked:bool units:int', deleted, `DELETE ${deleted.length}`)
})
