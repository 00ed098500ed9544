/** The statements of src/home/postgres/cluster-statements.ts: the nodes that share a home. */
import * as nodes from '../../../dist/home/postgres/cluster-statements.js'
import { stalePlaces } from '../../../dist/home/postgres/statements.js'
import { world } from '../world.ts'
import type { Result, Session } from './contract.ts'
import { atOnce, know, rowsOf } from './statement.ts'
import type { Row } from './wire.ts'

type About = Parameters<typeof nodes.enter>[2]

const homeKey = 1
const isHeld = (session: Session, owner: unknown): boolean =>
  [...session.server.sessions].some((each) => each !== session && each.locked.has(String(owner)))
const changed = (row: Row | null): Result =>
  rowsOf('?column?:int', row === null ? [] : [{ '?column?': 1 }], `UPDATE ${row === null ? 0 : 1}`)

know(
  nodes.selectOwner(),
  atOnce((session) => rowsOf('app:text queue:text', session.all('headrace_home'))),
)
know(nodes.enter('', '', {} as About, 0), function* (session, [name, life, about, silentMsMin]) {
  const { now } = world
  const joined = session.all('headrace_node').reduce((last, row) => Math.max(last, Number(row['joined'])), 0) + 1
  const texts = { name, life, about } as Row
  const row = { ...texts, joined, beat: 1, beat_at: now, draining: false }
  const isIn = yield* session.insert('headrace_node', String(name), row, '', (known) => {
    const isSame = known['life'] === life
    if (!isSame && Math.abs(now - Number(known['beat_at'])) <= Number(silentMsMin)) return null
    return { ...known, ...texts, joined, beat: Number(known['beat']) + 1, beat_at: now, draining: known['draining'] === true && isSame }
  })
  return rowsOf('?column?:int', isIn ? [{ '?column?': 1 }] : [], `INSERT 0 ${isIn ? 1 : 0}`)
})
know(
  nodes.holdLock(''),
  atOnce((session, [owner]) => {
    const free = !isHeld(session, owner)
    if (free) session.locked.add(String(owner))
    return rowsOf('held:bool', [{ held: free }])
  }),
)
know(
  nodes.dropLocks(),
  atOnce((session) => {
    session.locked.clear()
    return rowsOf('pg_advisory_unlock_all:text', [{ pg_advisory_unlock_all: '' }])
  }),
)

const censusColumns =
  'server:int node:text owner:text epoch:int batch:int closed:bool successor:text secret:text free:bool name:text joined:int beat:int draining:bool about:text silent_ms:float'

know(nodes.sign('', '', {} as About), function* (session, [name, life, about]) {
  return changed(
    yield* session.change('headrace_node', String(name), (row) =>
      row['life'] === life ? { ...row, beat: Number(row['beat']) + 1, beat_at: world.now, about: String(about) } : undefined,
    ),
  )
})
know(nodes.holdSigns(), function* (session) {
  const owning = String(session.get('headrace_home', homeKey)?.['node'])
  if (session.get('headrace_node', owning) !== undefined) yield* session.lock('headrace_node', owning, true)
  const row = session.get('headrace_node', owning)
  return rowsOf('beat:int about:text', row === undefined ? [] : [row])
})
know(
  nodes.census(),
  atOnce((session) => {
    const home = session.get('headrace_home', homeKey)
    const free = home === undefined ? null : !isHeld(session, home['owner'])
    const { node = null, owner = null, epoch = null, batch = null, closed = null, successor = null, secret = null } = home ?? {}
    const ofHome: Row = { server: session.server.startedAt, node, owner, epoch, batch, closed, successor, secret, free }
    const rows = session.all('headrace_node').map((row) => ({ ...row, ...ofHome, silent_ms: world.now - Number(row['beat_at']) }))
    return rowsOf(censusColumns, rows.length === 0 ? [ofHome] : rows)
  }),
)

know(nodes.propose(''), function* (session, [successor = null]) {
  return changed(yield* session.change('headrace_home', homeKey, (row) => (row['closed'] === true ? undefined : { ...row, successor })))
})
know(nodes.drain('', true), function* (session, [name, draining]) {
  return changed(yield* session.change('headrace_node', String(name), (row) => ({ ...row, draining: draining === 'true' })))
})
know(nodes.forget('', 0), function* (session, [name, beat]) {
  return changed(yield* session.change('headrace_node', String(name), (row) => (row['beat'] === Number(beat) ? null : undefined)))
})
know(nodes.leave('', ''), function* (session, [name, life]) {
  return changed(yield* session.change('headrace_node', String(name), (row) => (row['life'] === life ? null : undefined)))
})
know(
  nodes.staleSince(0),
  atOnce((session, [since]) => {
    const home = session.get('headrace_home', homeKey)
    if (home === undefined) return rowsOf(staleColumns, [])
    const always = { ...home, server: session.server.startedAt, behind: false }
    const batch = Number(home['batch'])
    const rows: Row[] = []
    for (let n = Math.max(Number(since) + 1, batch - (stalePlaces - 1)); n <= batch; n++) {
      const stale = session.get('headrace_stale', n % stalePlaces)
      rows.push({ ...always, keys: stale?.['batch'] === n ? (stale['keys'] ?? null) : null })
    }
    return rowsOf(staleColumns, rows.length === 0 ? [{ ...always, keys: null }] : rows)
  }),
)
const staleColumns = 'server:int behind:bool owner:text epoch:int batch:int keys:text'
