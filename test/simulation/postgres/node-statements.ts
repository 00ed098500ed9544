/** Simulates the statements of src/home/postgres/cluster-statements.ts, which coordinate the nodes that share a home. */
import * as nodes from '../../../dist/home/postgres/cluster-statements.js'
import { invalidationSlots } from '../../../dist/home/postgres/statements.js'
import { world } from '../world.ts'
import type { Result, Session } from './contract.ts'
import { nonBlocking, register, rowsOf } from './statement.ts'
import type { Row } from './wire.ts'

type NodeInfo = Parameters<typeof nodes.upsertNode>[2]

const homeKey = 1
const isHeld = (session: Session, owner: unknown): boolean =>
  [...session.server.sessions].some((each) => each !== session && each.advisoryLocks.has(String(owner)))
const updateResult = (row: Row | null): Result =>
  rowsOf('?column?:int', row === null ? [] : [{ '?column?': 1 }], `UPDATE ${row === null ? 0 : 1}`)

register(
  nodes.selectOwner(),
  nonBlocking((session) => rowsOf('app:text queue:text', session.all('headrace_home'))),
)
register(nodes.upsertNode('', '', {} as NodeInfo, 0), function* (session, [name, incarnation, about, silentMsMin]) {
  const { now } = world
  const joined = session.all('headrace_node').reduce((last, row) => Math.max(last, Number(row['joined'])), 0) + 1
  const texts = { name, life: incarnation, about } as Row
  const row = { ...texts, joined, beat: 1, beat_at: now, draining: false }
  const isRegistered = yield* session.insert('headrace_node', String(name), row, '', (existing) => {
    const isSame = existing['life'] === incarnation
    if (!isSame && Math.abs(now - Number(existing['beat_at'])) <= Number(silentMsMin)) return null
    return {
      ...existing,
      ...texts,
      joined,
      beat: Number(existing['beat']) + 1,
      beat_at: now,
      draining: existing['draining'] === true && isSame,
    }
  })
  return rowsOf('?column?:int', isRegistered ? [{ '?column?': 1 }] : [], `INSERT 0 ${isRegistered ? 1 : 0}`)
})
register(
  nodes.tryOwnerLock(''),
  nonBlocking((session, [owner]) => {
    const free = !isHeld(session, owner)
    if (free) session.advisoryLocks.add(String(owner))
    return rowsOf('held:bool', [{ held: free }])
  }),
)
register(
  nodes.releaseLocks(),
  nonBlocking((session) => {
    session.advisoryLocks.clear()
    return rowsOf('pg_advisory_unlock_all:text', [{ pg_advisory_unlock_all: '' }])
  }),
)

const clusterStateColumns =
  'server:int node:text owner:text epoch:int batch:int closed:bool successor:text secret:text free:bool name:text joined:int beat:int draining:bool about:text silent_ms:float'

register(nodes.heartbeat('', '', {} as NodeInfo), function* (session, [name, incarnation, about]) {
  return updateResult(
    yield* session.change('headrace_node', String(name), (row) =>
      row['life'] === incarnation ? { ...row, beat: Number(row['beat']) + 1, beat_at: world.now, about: String(about) } : undefined,
    ),
  )
})
register(nodes.lockOwnerHeartbeat(), function* (session) {
  const ownerNode = String(session.get('headrace_home', homeKey)?.['node'])
  if (session.get('headrace_node', ownerNode) !== undefined) yield* session.lock('headrace_node', ownerNode, true)
  const row = session.get('headrace_node', ownerNode)
  return rowsOf('beat:int about:text', row === undefined ? [] : [row])
})
register(
  nodes.clusterState(),
  nonBlocking((session) => {
    const home = session.get('headrace_home', homeKey)
    const free = home === undefined ? null : !isHeld(session, home['owner'])
    const { node = null, owner = null, epoch = null, batch = null, closed = null, successor = null, secret = null } = home ?? {}
    const homeFields: Row = { server: session.server.startedAt, node, owner, epoch, batch, closed, successor, secret, free }
    const rows = session.all('headrace_node').map((row) => ({ ...row, ...homeFields, silent_ms: world.now - Number(row['beat_at']) }))
    return rowsOf(clusterStateColumns, rows.length === 0 ? [homeFields] : rows)
  }),
)

register(nodes.proposeSuccessor(''), function* (session, [successor = null]) {
  return updateResult(
    yield* session.change('headrace_home', homeKey, (row) => (row['closed'] === true ? undefined : { ...row, successor })),
  )
})
register(nodes.drain('', true), function* (session, [name, draining]) {
  return updateResult(yield* session.change('headrace_node', String(name), (row) => ({ ...row, draining: draining === 'true' })))
})
register(nodes.removeNode('', 0), function* (session, [name, heartbeat]) {
  return updateResult(yield* session.change('headrace_node', String(name), (row) => (row['beat'] === Number(heartbeat) ? null : undefined)))
})
register(nodes.leave('', ''), function* (session, [name, incarnation]) {
  return updateResult(yield* session.change('headrace_node', String(name), (row) => (row['life'] === incarnation ? null : undefined)))
})
register(
  nodes.invalidatedSince(0),
  nonBlocking((session, [since, taggingKey]) => {
    const home = session.get('headrace_home', homeKey)
    if (home === undefined) return rowsOf(staleColumns, [])
    const about = String(session.get('headrace_node', String(home['node']))?.['about'])
    const tagged = taggingKey !== '' && about.includes(`${taggingKey}${home['owner']}`)
    const common = { ...home, server: session.server.startedAt, behind: false, tagged }
    const batch = Number(home['batch'])
    const rows: Row[] = []
    for (let n = Math.max(Number(since) + 1, batch - (invalidationSlots - 1)); n <= batch; n++) {
      const stale = session.get('headrace_stale', n % invalidationSlots)
      rows.push({ ...common, keys: stale?.['batch'] === n ? (stale['keys'] ?? null) : null })
    }
    const last = rows.pop() ?? { ...common, keys: null }
    return rowsOf(staleColumns, [...rows, { ...last, unfinished: session.get('headrace_stale', -1)?.['keys'] ?? null }])
  }),
)
const staleColumns = 'server:int behind:bool owner:text epoch:int batch:int tagged:bool keys:text unfinished:text'
