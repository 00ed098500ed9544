/** The statements of a branch of a transaction over several databases: markers, decisions, epochs, and what is prepared. */
import { endOlder, holdEpoch } from '../../../dist/databases/postgres/epoch-locks.js'
import {
  exchangePart,
  heldEpochs,
  markerPart,
  raisedEpochs,
  selectMarked,
} from '../../../dist/databases/postgres/system-tables/statements.js'
import { world } from '../world.ts'
import type { Result, Session, Statement } from './contract.ts'
import { atOnce, done, know, knowOnce, read, rowsOf, whole } from './statement.ts'
import { SqlError } from './transaction.ts'
import { list, type Row } from './wire.ts'

// Only the log wants to know who holds a lock. A server may keep that from a role.
knowOnce(/pg_blocking_pids/, () =>
  atOnce(() => {
    throw new SqlError('42501', 'permission denied for view pg_locks')
  }),
)

// What is prepared.

knowOnce(
  /^prepare transaction '(.*)'$/,
  (name) =>
    function* (session) {
      if (session.transaction?.failed !== false) {
        session.rollback()
        return { tag: 'ROLLBACK' }
      }
      yield* session.prepare(name)
      return { tag: 'PREPARE TRANSACTION' }
    },
  true,
)
knowOnce(
  /^(commit|rollback) prepared '(.*)'$/,
  (how, name) =>
    function* ({ server }) {
      const transaction = server.prepared.get(name)
      if (transaction === undefined) throw new SqlError('42704', `prepared transaction with identifier "${name}" does not exist`)
      if (transaction.ending !== null) throw new SqlError('55000', `prepared transaction with identifier "${name}" is busy`)
      const end = (): void => {
        server.prepared.delete(name)
        if (how === 'commit') server.apply(transaction)
      }
      transaction.ending = end
      yield (go) => void world.after(world.random.next() * server.commitMsMax, server.process, go)
      end()
      server.locks.free(transaction, server.process)
      return { tag: `${how.toUpperCase()} PREPARED` }
    },
  true,
)
read((text) =>
  text.includes('from pg_prepared_xacts\nwhere database = current_database() and left(gid')
    ? atOnce(({ server }, [prefix, suffix]) =>
        rowsOf(
          'gid:text prepared:text',
          [...server.prepared.keys()]
            .filter((gid) => gid.startsWith(String(prefix)) && gid.endsWith(String(suffix)))
            .map((gid) => ({ gid, prepared: null })),
        ),
      )
    : null,
)
// A server has one database here, and one set of tables.
read((text) => (text.includes('from pg_prepared_xacts where gid = any(') ? atOnce(() => rowsOf('gid:text', [])) : null))

// Markers.

const markers = 'headrace_branch'
const marked = (session: Session, key: string): Result => {
  const row = session.get(markers, key)
  return rowsOf('committed:bool', row === undefined ? [] : [row])
}

know(markerPart('', ''), function* (session, [gid, participant]) {
  const row = { gid, participant, committed: true } as Row
  return done('INSERT 0', Number(yield* session.insert(markers, `${gid}.${participant}`, row, 'headrace_branch_key')))
})
knowOnce(
  /^insert into headrace.headrace_branch .* values \('(.*)', '(.*)', false\) on conflict .* do nothing$/,
  (gid, participant) =>
    function* (session) {
      const row = { gid, participant, committed: false }
      return done('INSERT 0', Number(yield* session.insert(markers, `${gid}.${participant}`, row, '', () => null)))
    },
)
knowOnce(/^select committed from headrace.headrace_branch where gid = '(.*)' and participant = '(.*)'$/, (gid, participant) =>
  atOnce((session) => marked(session, `${gid}.${participant}`)),
)
know(
  selectMarked,
  atOnce((session, [gids, participant]) => {
    const found = list(gids).filter((gid) => session.get(markers, `${gid}.${participant}`)?.['committed'] === true)
    return rowsOf(
      'gid:text',
      found.map((gid) => ({ gid })),
    )
  }),
)

// Decisions.

const decisions = 'headrace_decision'
const decisionColumns = 'gid:text verdict:text participants:text decided_at:int'
const decided = (rows: readonly (Row | undefined)[]): Result =>
  rowsOf(
    decisionColumns,
    rows.filter((row) => row !== undefined),
  )

knowOnce(
  /^insert into headrace.headrace_decision .* values \('(.*)', '(.*)', convert_from\(decode\('(.*)', 'hex'\), 'UTF8'\), (\d+)\) on conflict/,
  (gid, verdict, participants, at) =>
    function* (session) {
      const row = { gid, verdict, participants: Buffer.from(participants, 'hex').toString(), decided_at: whole(at) }
      return done('INSERT 0', Number(yield* session.insert(decisions, gid, row, '', () => null)))
    },
)
know(
  exchangePart({ needs: [], adds: null, drops: [] }, ''),
  function* (session, [needs, participant, drops, gid, verdict, participants, at]) {
    const has = (each: string): boolean =>
      session.get(markers, `${each}.${participant}`)?.['committed'] === true || session.get(decisions, each) !== undefined
    if (!list(needs).every(has)) return rowsOf('whole:bool', [{ whole: false }])
    if (typeof gid === 'string')
      yield* session.insert(decisions, gid, { gid, verdict, participants, decided_at: whole(at) } as Row, '', () => null)
    yield* forget(session, list(drops), String(participant))
    return rowsOf('whole:bool', [{ whole: true }])
  },
)
function* forget(session: Session, gids: readonly string[], participant: string) {
  for (const gid of gids) {
    yield* session.change(decisions, gid, () => null)
    yield* session.change(markers, `${gid}.${participant}`, () => null)
  }
}
const withoutValues = (text: string): Statement | null => {
  if (!text.includes('from headrace.headrace_decision where gid ')) return null
  if (text.endsWith(' where gid = $1')) return atOnce((session, [gid]) => decided([session.get(decisions, String(gid))]))
  if (text.startsWith('with forgotten as'))
    return function* (session, [gids, participant]) {
      yield* forget(session, list(gids), String(participant))
      return done('DELETE', 0)
    }
  return atOnce((session, [prefix, limit]) =>
    decided(
      session
        .all(decisions)
        .filter(({ gid }) => String(gid).startsWith(String(prefix)))
        .sort((a, b) => Number(a['decided_at']) - Number(b['decided_at']))
        .slice(0, Number(limit)),
    ),
  )
}
knowOnce(/^select .* from headrace.headrace_decision where gid = '(.*)'$/, (gid) =>
  atOnce((session) => decided([session.get(decisions, gid)])),
)
read(withoutValues)

// Epochs.

const epochs = 'headrace_epoch'
const [held] = heldEpochs([{ deployment: '', partition: 0, epoch: 0 }])

know(held?.text ?? '', function* (session, [deployment, parts, lock, epoch]) {
  session.transaction?.shared.add(`${lock}/${epoch}`)
  const keys = list(parts)
    .map((part) => `${deployment}/${part}`)
    .filter((key) => session.get(epochs, key) !== undefined)
  for (const key of keys) yield* session.lock(epochs, key, true)
  return rowsOf(
    'deployment:text part:int epoch:int',
    keys.map((key) => session.get(epochs, key) as Row),
  )
})
know(raisedEpochs([]), function* (session, [deployments, parts, raised]) {
  const [partOf, epochOf] = [list(parts), list(raised)]
  const rows = list(deployments).map((deployment, i) => ({ deployment, part: whole(partOf[i]), epoch: Number(epochOf[i]) }))
  const keyOf = ({ deployment, part }: Row): string => `${deployment}/${part}`
  const isOutdated = rows.some((row) => Number(session.get(epochs, keyOf(row))?.['epoch'] ?? 0) > row.epoch)
  let count = 0
  for (const row of isOutdated ? [] : rows) {
    const isRaised = yield* session.insert(epochs, keyOf(row), row, '', (seen) => (Number(seen['epoch']) <= row.epoch ? row : null))
    count += Number(isRaised)
  }
  return done('INSERT 0', count)
})
know(
  holdEpoch(0, 0),
  atOnce((session, [lock, epoch]) => {
    session.transaction?.shared.add(`${lock}/${epoch}`)
    return rowsOf('pg_advisory_xact_lock_shared:text', [{ pg_advisory_xact_lock_shared: '' }])
  }),
)
know(
  endOlder(0, 0),
  atOnce((session, [lock, epoch]) => {
    const isOlder = (name: string): boolean => name.startsWith(`${lock}/`) && Number(name.slice(`${lock}/`.length)) < Number(epoch)
    const older = [...session.server.sessions].filter((each) => each !== session && [...(each.transaction?.shared ?? [])].some(isOlder))
    for (const each of older) each.terminate()
    return rowsOf(
      'pg_terminate_backend:bool',
      older.map(() => ({ pg_terminate_backend: true })),
    )
  }),
)
