/**
 * Simulates the statements that one database runs as part of a transaction over several databases. They cover prepared
 * transactions, commit markers (rows that prove how a branch ended), decisions and epochs.
 */
import { terminateOlderSessions, holdEpochLock } from '../../../dist/databases/postgres/epoch-locks.js'
import {
  decisionPart,
  exchangePart,
  lockEpochsParts,
  markerPart,
  raiseEpochsPart,
  selectMarked,
  selectMarkers,
} from '../../../dist/databases/postgres/system-tables/statements.js'
import * as home from '../../../dist/home/postgres/statements.js'
import { world } from '../world.ts'
import type { Result, Session, Statement } from './contract.ts'
import { nonBlocking, commandTag, register, registerPattern, registerParser, rowsOf, toInteger } from './statement.ts'
import { SqlError } from './transaction.ts'
import { parseArray, type Row } from './wire.ts'

// Headrace queries the holders of a lock only for its log messages. A real server may deny a role this query, so the simulated
// server always denies it.
registerPattern(/pg_blocking_pids/, () =>
  nonBlocking(() => {
    throw new SqlError('42501', 'permission denied for view pg_locks')
  }),
)

// Statements for prepared transactions.

registerPattern(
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
registerPattern(
  /^(commit|rollback) prepared '(.*)'$/,
  (action, name) =>
    function* ({ server }) {
      const transaction = server.prepared.get(name)
      if (transaction === undefined) throw new SqlError('42704', `prepared transaction with identifier "${name}" does not exist`)
      if (transaction.pendingEnd !== null) throw new SqlError('55000', `prepared transaction with identifier "${name}" is busy`)
      const end = (): void => {
        server.prepared.delete(name)
        if (action === 'commit') server.apply(transaction)
      }
      transaction.pendingEnd = end
      yield (resume) => void world.schedule(world.random.next() * server.commitMsMax, server.process, resume)
      end()
      server.locks.releaseAll(transaction, server.process)
      return { tag: `${action.toUpperCase()} PREPARED` }
    },
  true,
)
registerParser((text) =>
  text.includes('from pg_prepared_xacts\nwhere database = current_database() and left(gid')
    ? nonBlocking(({ server }, [prefix, suffix]) =>
        rowsOf(
          'gid:text prepared:text',
          [...server.prepared.keys()]
            .filter((gid) => gid.startsWith(String(prefix)) && gid.endsWith(String(suffix)))
            .map((gid) => ({ gid, prepared: null })),
        ),
      )
    : null,
)
// This query finds no rows, because a simulated server has only one database and one set of tables.
registerParser((text) => (text.includes('from pg_prepared_xacts where gid = any(') ? nonBlocking(() => rowsOf('gid:text', [])) : null))

// Statements for commit markers, the rows that prove how a branch ended.

const markers = 'headrace_branch'
const markerResult = (session: Session, key: string): Result => {
  const row = session.get(markers, key)
  return rowsOf('committed:bool', row === undefined ? [] : [row])
}

register(markerPart('', ''), function* (session, [gid, participant]) {
  const row = { gid, participant, committed: true } as Row
  return commandTag('INSERT 0', Number(yield* session.insert(markers, `${gid}.${participant}`, row, 'headrace_branch_key')))
})
registerPattern(
  /^insert into headrace.headrace_branch .* values \('(.*)', '(.*)', false\) on conflict .* do nothing$/,
  (gid, participant) =>
    function* (session) {
      const row = { gid, participant, committed: false }
      return commandTag('INSERT 0', Number(yield* session.insert(markers, `${gid}.${participant}`, row, '', () => null)))
    },
)
registerPattern(/^select committed from headrace.headrace_branch where gid = '(.*)' and participant = '(.*)'$/, (gid, participant) =>
  nonBlocking((session) => markerResult(session, `${gid}.${participant}`)),
)
register(
  selectMarked,
  nonBlocking((session, [gids, participant]) => {
    const found = parseArray(gids).filter((gid) => session.get(markers, `${gid}.${participant}`)?.['committed'] === true)
    return rowsOf(
      'gid:text',
      found.map((gid) => ({ gid })),
    )
  }),
)
register(
  selectMarkers,
  nonBlocking((session, [prefix, participant, limit]) => {
    const isWanted = (row: Row): boolean => String(row['gid']).startsWith(String(prefix)) && row['participant'] === participant
    const found = session.all(markers).filter((row) => isWanted(row) && row['committed'] === true)
    return rowsOf('gid:text', found.slice(0, Number(limit)))
  }),
)

// Statements for the stored decisions to commit or roll back.

const decisions = 'headrace_decision'
const decisionColumns = 'gid:text verdict:text participants:text decided_at:int'
const decisionResult = (rows: readonly (Row | undefined)[]): Result =>
  rowsOf(
    decisionColumns,
    rows.filter((row) => row !== undefined),
  )

registerPattern(
  /^insert into headrace.headrace_decision .* values \('(.*)', '(.*)', convert_from\(decode\('(.*)', 'hex'\), 'UTF8'\), (\d+)\) on conflict/,
  (gid, verdict, participants, at) =>
    function* (session) {
      const row = { gid, verdict, participants: Buffer.from(participants, 'hex').toString(), decided_at: toInteger(at) }
      return commandTag('INSERT 0', Number(yield* session.insert(decisions, gid, row, '', () => null)))
    },
)
register(
  decisionPart({ gid: '', verdict: 'commit', participants: [], decidedAt: 0 }),
  function* (session, [gid, verdict, participants, at]) {
    const row = { gid, verdict, participants, decided_at: toInteger(at) } as Row
    return commandTag('INSERT 0', Number(yield* session.insert(decisions, String(gid), row, 'headrace_decision_key')))
  },
)
register(home.deleteDecisions([]), function* (session, [gids]) {
  let count = 0
  for (const gid of parseArray(gids)) if ((yield* session.change(decisions, gid, () => null)) !== null) count += 1
  return commandTag('DELETE', count)
})
register(
  exchangePart({ needs: [], adds: null, drops: [] }, ''),
  function* (session, [needs, participant, drops, gid, verdict, participants, at]) {
    const has = (each: string): boolean =>
      session.get(markers, `${each}.${participant}`)?.['committed'] === true || session.get(decisions, each) !== undefined
    if (!parseArray(needs).every(has)) return rowsOf('whole:bool', [{ whole: false }])
    if (typeof gid === 'string')
      yield* session.insert(decisions, gid, { gid, verdict, participants, decided_at: toInteger(at) } as Row, '', () => null)
    yield* deleteDecisions(session, parseArray(drops), String(participant))
    return rowsOf('whole:bool', [{ whole: true }])
  },
)
function* deleteDecisions(session: Session, gids: readonly string[], participant: string) {
  for (const gid of gids) {
    yield* session.change(decisions, gid, () => null)
    yield* session.change(markers, `${gid}.${participant}`, () => null)
  }
}
const parseDecisionQuery = (text: string): Statement | null => {
  if (!text.includes('from headrace.headrace_decision where gid ')) return null
  if (text.endsWith(' where gid = $1')) return nonBlocking((session, [gid]) => decisionResult([session.get(decisions, String(gid))]))
  if (text.startsWith('with forgotten as'))
    return function* (session, [gids, participant]) {
      yield* deleteDecisions(session, parseArray(gids), String(participant))
      return commandTag('DELETE', 0)
    }
  return nonBlocking((session, [prefix, limit]) =>
    decisionResult(
      session
        .all(decisions)
        .filter(({ gid }) => String(gid).startsWith(String(prefix)))
        .sort((a, b) => Number(a['decided_at']) - Number(b['decided_at']))
        .slice(0, Number(limit)),
    ),
  )
}
registerPattern(/^select .* from headrace.headrace_decision where gid = '(.*)'$/, (gid) =>
  nonBlocking((session) => decisionResult([session.get(decisions, gid)])),
)
registerParser(parseDecisionQuery)

// Statements for epochs, the increasing numbers that lock out a replaced owner.

const epochs = 'headrace_epoch'
const [heldEpochsQuery] = lockEpochsParts([{ deployment: '', partition: 0, epoch: 0 }])

register(heldEpochsQuery?.text ?? '', function* (session, [deployment, parts, lock, epoch]) {
  session.transaction?.sharedAdvisoryLocks.add(`${lock}/${epoch}`)
  const keys = parseArray(parts)
    .map((part) => `${deployment}/${part}`)
    .filter((key) => session.get(epochs, key) !== undefined)
  for (const key of keys) yield* session.lock(epochs, key, true)
  return rowsOf(
    'deployment:text part:int epoch:int',
    keys.map((key) => session.get(epochs, key) as Row),
  )
})
register(raiseEpochsPart([]), function* (session, [deployments, parts, raised]) {
  const [partOf, epochOf] = [parseArray(parts), parseArray(raised)]
  const rows = parseArray(deployments).map((deployment, i) => ({ deployment, part: toInteger(partOf[i]), epoch: Number(epochOf[i]) }))
  const keyOf = ({ deployment, part }: Row): string => `${deployment}/${part}`
  const isOutdated = rows.some((row) => Number(session.get(epochs, keyOf(row))?.['epoch'] ?? 0) > row.epoch)
  let count = 0
  for (const row of isOutdated ? [] : rows) {
    const isRaised = yield* session.insert(epochs, keyOf(row), row, '', (seen) => (Number(seen['epoch']) <= row.epoch ? row : null))
    count += Number(isRaised)
  }
  return commandTag('INSERT 0', count)
})
register(
  holdEpochLock(0, 0),
  nonBlocking((session, [lock, epoch]) => {
    session.transaction?.sharedAdvisoryLocks.add(`${lock}/${epoch}`)
    return rowsOf('pg_advisory_xact_lock_shared:text', [{ pg_advisory_xact_lock_shared: '' }])
  }),
)
register(
  terminateOlderSessions(0, 0),
  nonBlocking((session, [lock, epoch]) => {
    const isOlder = (name: string): boolean => name.startsWith(`${lock}/`) && Number(name.slice(`${lock}/`.length)) < Number(epoch)
    const older = [...session.server.sessions].filter(
      (each) => each !== session && [...(each.transaction?.sharedAdvisoryLocks ?? [])].some(isOlder),
    )
    for (const each of older) each.terminate()
    return rowsOf(
      'pg_terminate_backend:bool',
      older.map(() => ({ pg_terminate_backend: true })),
    )
  }),
)
