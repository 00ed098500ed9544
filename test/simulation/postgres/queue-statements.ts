/**
 * Simulates the SQL functions of src/components/queue/postgres/sql.ts, on tables that resemble the real queue tables. Each call
 * that writes holds an exclusive lock on its topic until it commits.
 */
import { queueStatements } from '../../../dist/components/queue/postgres/statements.js'
import { leaseLostSqlState, queueChannel } from '../../../dist/components/queue/postgres/sql.js'
import { lastVersion } from '../../../dist/connections/migration-steps.js'
import { sharedLocationSql } from '../../../dist/connections/postgres/queue-and-lock-schema.js'
import { queueTables, sharedQueueTables } from '../../../dist/components/queue/postgres/sql.js'
import { allPartitions } from '../../../dist/components/queue/partition.js'
import { world } from '../world.ts'
import type { Result, Session, Values, Wait } from './contract.ts'
import { nonBlocking, register, rowsOf } from './statement.ts'
import { SqlError } from './transaction.ts'
import { parseArray, MessageWriter, type Row } from './wire.ts'

const calls = queueStatements('public')
const voidResult = rowsOf('nothing:text', [{}])
const numbers = (text: string | null | undefined): number[] => parseArray(text).map(Number)
/** Returns the time on the server's clock, in milliseconds since 1970. */
const nowMs = (): number => Math.floor(1_700_000_000_000 + world.now)

/** Identifies the state of one partition for one consumer group. The real tables store this state in two rows. */
interface GroupPartition {
  readonly key: string
  readonly topic: number
  readonly partition: number
  readonly group: string
}

const groupPartitionOf = (topic: unknown, partition: number, group: unknown): GroupPartition => ({
  key: `${topic}/${partition}/${group}`,
  topic: Number(topic),
  partition,
  group: String(group),
})
const rowAt = (session: Session, { key }: GroupPartition): Row | undefined => session.get('queue_place', key)
const write = (session: Session, table: string, key: string, row: Row | null): void => session.transaction?.write(table, key, row)
function updatePartition(session: Session, target: GroupPartition, next: (row: Row) => Row): void {
  const row = rowAt(session, target)
  if (row !== undefined) write(session, 'queue_place', target.key, { ...row, ...next(row) })
}
const groupPartitionsOf = (session: Session, topic: number, partition: number): GroupPartition[] =>
  session.all('queue_group').flatMap((row) => (row['topic'] === topic ? [groupPartitionOf(topic, partition, row['name'])] : []))

const messagesAt = (session: Session, { key }: GroupPartition): Row[] =>
  session
    .all('queue_message')
    .filter((row) => row['place'] === key)
    .sort((a, b) => Number(a['position']) - Number(b['position']))
const putMessage = (session: Session, row: Row): void => write(session, 'queue_message', `${row['place']}/${row['position']}`, row)
const deleteMessage = (session: Session, row: Row): void => write(session, 'queue_message', `${row['place']}/${row['position']}`, null)

/**
 * Sends a notification to all listening sessions immediately, before the commit. The listeners then query the queue
 * again, and their queries wait for the commit.
 */
function notify(session: Session, topic: number, partition: number): void {
  for (const each of session.server.sessions) {
    if (!each.advisoryLocks.has(queueChannel)) continue
    const out = new MessageWriter()
    out.begin('A')
    out.int32(session.pid)
    out.text(queueChannel)
    out.text(`${topic} ${Math.max(partition, -1)}`)
    out.end()
    each.socket.write(out.take())
  }
}

/** Registers a queue function that writes. The function locks its topic before it runs. */
function registerWrite(text: string, run: (session: Session, values: Values) => Result): void {
  // The functions that work on already stored messages commit without waiting for the disk.
  const isAsyncCommit = /_(take|acknowledge|record|put_back|bury|extend)\(/.test(text)
  register(text, function* (session: Session, values: Values): Generator<Wait, Result, void> {
    yield* session.lock('queue', String(values[0]))
    const { transaction } = session
    if (transaction !== null) transaction.isAsyncCommit = isAsyncCommit
    return run(session, values)
  })
}

function holdsLease(session: Session, target: GroupPartition, epoch: number): boolean {
  const row = rowAt(session, target)
  return target.partition < 0
    ? session.get('queue_member', `${target.topic}/${target.group}/${epoch}`) !== undefined
    : row?.['held'] === true && row['epoch'] === epoch
}

function assertLease(session: Session, target: GroupPartition, epoch: number): void {
  if (!holdsLease(session, target, epoch)) throw new SqlError(leaseLostSqlState, 'the lease is over')
}

/** Appends the delayed messages whose delay has expired to the partition's delivery order. */
function promoteDue(session: Session, target: GroupPartition): void {
  const due = messagesAt(session, target)
    .filter((row) => row['due'] !== null && Number(row['due']) <= nowMs())
    .sort((a, b) => Number(a['due']) - Number(b['due']) || Number(b['position']) - Number(a['position']))
  for (const row of due) {
    const next = Number(rowAt(session, target)?.['next'])
    deleteMessage(session, row)
    putMessage(session, { ...row, position: next, due: null })
    updatePartition(session, target, ({ delayed }) => ({ next: next + 1, delayed: Number(delayed) - 1, waiting: false }))
  }
}

register(
  sharedLocationSql(sharedQueueTables, {}),
  nonBlocking(() => rowsOf('wanted:text is_made:bool found:text', [{ wanted: 'public', is_made: true, found: '["public"]' }])),
)
register(
  calls.hidden,
  nonBlocking(() => rowsOf('hidden:text', [{ hidden: null }])),
)
register(
  calls.tables,
  nonBlocking(() => rowsOf('version:int', [{ version: lastVersion(queueTables('public')) }])),
)
register(
  calls.written,
  nonBlocking((session) => {
    // This statement writes a row only to make its commit wait for the disk.
    write(session, 'queue_written', 'last', { at: world.now })
    return voidResult
  }),
)
register(
  `listen ${queueChannel}`,
  nonBlocking((session) => {
    session.advisoryLocks.add(queueChannel)
    return { tag: 'LISTEN' }
  }),
)

registerWrite(calls.declare, (session, [name, partitions, limit, groups]) => {
  const known = session.get('queue_topic', String(name))
  const n = Number(known?.['n'] ?? session.all('queue_topic').length + 1)
  const row = known ?? { n, name: String(name), partitions: Number(partitions), messages_max: Number(limit), reuses_ids: false }
  write(session, 'queue_topic', String(name), row)
  for (const group of parseArray(groups)) {
    if (session.get('queue_group', `${n}/${group}`) !== undefined) continue
    write(session, 'queue_group', `${n}/${group}`, { topic: n, name: group })
    for (const partition of allPartitions(Number(row['partitions']))) {
      const target = groupPartitionOf(n, partition, group)
      const counts = { next: 1, first: 0, delayed: 0, gone: 0, taken: 0, epoch: 0, ends: 0 }
      write(session, 'queue_place', target.key, { topic: n, partition, name: group, ...counts, held: false, waiting: false })
    }
  }
  return rowsOf('n:int partitions:int reuses_ids:bool', [row])
})
register(
  calls.open,
  nonBlocking((session, [name]) =>
    rowsOf(
      'n:int partitions:int',
      [session.get('queue_topic', String(name))].filter((row) => row !== undefined),
    ),
  ),
)
register(
  calls.groups,
  nonBlocking((session, [topic]) =>
    rowsOf(
      'name:text',
      session.all('queue_group').filter((row) => row['topic'] === Number(topic)),
    ),
  ),
)
register(
  calls.paused,
  nonBlocking((session, [topic, name]) => rowsOf('paused:bool', session.get('queue_group', `${topic}/${name}`) ? [{ paused: false }] : [])),
)

// Returns a state for each message: 0 if it was stored, 1 if a message with the same id is already queued, and 2 if the partition is full.
registerWrite(calls.append, (session, [topicText, , messages]) => {
  const topic = Number(topicText)
  const max = Number(session.all('queue_topic').find((row) => row['n'] === topic)?.['messages_max'])
  const states = (JSON.parse(String(messages)) as Record<'p' | 'i' | 'k' | 'h' | 'b' | 't' | 'a', string | number | null>[]).map(
    (message) => {
      const partition = Number(message.p)
      const targets = groupPartitionsOf(session, topic, partition)
      const messageCount = (row: Row | undefined): number => Number(row?.['next']) - 1 - Number(row?.['gone']) + Number(row?.['delayed'])
      if (targets.some((target) => messagesAt(session, target).some((row) => row['id'] === message.i))) return 1
      if (targets.some((target) => messageCount(rowAt(session, target)) >= max)) return 2
      for (const target of targets) {
        promoteDue(session, target)
        const { next, first, delayed, waiting } = rowAt(session, target) as Row
        const isDelayed = Number(message.a ?? 0) > nowMs()
        const position = isDelayed ? Number(first) - 1 : Number(next)
        const { i: id, k: key, h: headers, b: body, t: publishedAt, a: availableAt } = message
        const times = { published_at: publishedAt, available_at: availableAt, due: isDelayed ? availableAt : null }
        const deliveryState = { attempts: 0, crashes: 0, interrupted: false, redriven: 0, holder: null, turn: null }
        putMessage(session, { place: target.key, partition, position, id, key, headers, body, ...times, ...deliveryState })
        if (waiting === true) notify(session, topic, partition)
        updatePartition(session, target, () =>
          isDelayed ? { first: position, delayed: Number(delayed) + 1, waiting: false } : { next: position + 1, waiting: false },
        )
      }
      return 0
    },
  )
  return rowsOf(
    'ord:int state:int',
    states.map((state, ord) => ({ ord: ord + 1, state })),
  )
})

registerWrite(calls.lease, (session, [topic, partition, group, ttlMs]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  const row = rowAt(session, target)
  if (row === undefined) return rowsOf('epoch:int', [])
  const isShared = target.partition < 0
  const now = nowMs()
  if (!isShared && row['held'] === true && Number(row['ends']) > now) return rowsOf('epoch:int', [{ epoch: null }])
  // The lease expired without being released, so its holder has died or is paused. Mark the holder's messages as interrupted.
  if (!isShared && row['held'] === true)
    for (const message of messagesAt(session, target))
      if (Number(message['position']) >= 1 && Number(message['position']) <= Number(row['taken']))
        putMessage(session, { ...message, interrupted: true })
  const epoch = Math.max(Number(row['epoch']) + 1, now * 1_000)
  const ends = now + Number(ttlMs)
  updatePartition(session, target, ({ taken = 0 }) => ({ epoch, held: !isShared, taken: isShared ? taken : 0, ends }))
  if (isShared)
    write(session, 'queue_member', `${topic}/${group}/${epoch}`, { topic: target.topic, name: target.group, epoch, turn: 0, ends })
  return rowsOf('epoch:int', [{ epoch }])
})

const takenColumns =
  'due_ms:int partition:int position:int id:text key:text headers:text body:text published_at:int available_at:int attempts:int crashes:int interrupted:bool redriven:int'
registerWrite(calls.take, (session, [topic, partitions, group, epoch, after, limit, bytes, turn]) => {
  const targets = numbers(partitions).map((partition) => groupPartitionOf(topic, partition, group))
  for (const target of targets) promoteDue(session, target)
  for (const target of targets) assertLease(session, target, Number(epoch))
  const member = `${topic}/${group}/${epoch}`
  for (const target of targets) {
    const isShared = target.partition < 0
    // This request for messages arrived late, after its client had abandoned it, so it returns no messages.
    if (isShared && Number(session.get('queue_member', member)?.['turn']) > Number(turn)) return rowsOf(takenColumns, [])
    const from = isShared ? Number(rowAt(session, target)?.['taken']) : Number(after)
    const free = messagesAt(session, target).filter((row) => Number(row['position']) > from && row['holder'] === null)
    let sum = 0
    const found = free.slice(0, Number(limit)).filter(({ body }, nth) => {
      sum += Buffer.byteLength(String(body))
      return nth === 0 || sum <= Number(bytes)
    })
    const last = found.at(-1)
    if (last === undefined) continue
    updatePartition(session, target, () => ({ taken: last['position'] ?? 0 }))
    if (isShared) for (const row of found) putMessage(session, { ...row, holder: Number(epoch), turn: Number(turn) })
    return rowsOf(takenColumns, found)
  }
  const due = targets.flatMap((target) => messagesAt(session, target).flatMap((row) => (row['due'] === null ? [] : [Number(row['due'])])))
  for (const target of targets)
    if (rowAt(session, target)?.['waiting'] === false) updatePartition(session, target, () => ({ waiting: true }))
  return rowsOf(takenColumns, [{ due_ms: due.length === 0 ? null : Math.min(...due) - nowMs() }])
})

registerWrite(calls.acknowledge, (session, [topic, partition, group, epoch, from, to]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  assertLease(session, target, Number(epoch))
  const [first, last] = [numbers(from), numbers(to)]
  const isDone = ({ position, holder }: Row): boolean =>
    first.some((each, n) => Number(position) >= each && Number(position) <= Number(last[n])) &&
    (target.partition >= 0 || holder === Number(epoch))
  const deleted = messagesAt(session, target).filter(isDone)
  for (const row of deleted) deleteMessage(session, row)
  updatePartition(session, target, (row) => ({ gone: Number(row['gone']) + deleted.length }))
  return voidResult
})
registerWrite(calls.record, (session, [topic, partition, group, epoch, positions, attempts, crashes]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  assertLease(session, target, Number(epoch))
  const [at, attemptCounts, crashCounts] = [numbers(positions), numbers(attempts), numbers(crashes)]
  for (const row of messagesAt(session, target)) {
    const n = at.indexOf(Number(row['position']))
    if (n >= 0) putMessage(session, { ...row, attempts: attemptCounts[n] ?? 0, crashes: crashCounts[n] ?? 0, interrupted: false })
  }
  return voidResult
})
registerWrite(calls.putBack, (session, [topic, partition, group, epoch, position, attempts, crashes, delayMs]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  assertLease(session, target, Number(epoch))
  const row = messagesAt(session, target).find((each) => each['position'] === Number(position))
  if (row === undefined) return voidResult
  const first = Number(rowAt(session, target)?.['first']) - 1
  const deliveryState = { attempts: Number(attempts), crashes: Number(crashes), interrupted: false, holder: null }
  deleteMessage(session, row)
  putMessage(session, { ...row, ...deliveryState, position: first, due: nowMs() + Number(delayMs) })
  updatePartition(session, target, ({ delayed, gone }) => ({ first, delayed: Number(delayed) + 1, gone: Number(gone) + 1, waiting: false }))
  return voidResult
})
registerWrite(calls.bury, (session, [topic, partition, group, epoch, position, code, reason]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  assertLease(session, target, Number(epoch))
  const row = messagesAt(session, target).find((each) => each['position'] === Number(position))
  if (row === undefined) return voidResult
  deleteMessage(session, row)
  write(session, 'queue_dead', `${target.key}/${position}`, { ...row, code: code ?? null, reason: reason ?? null })
  updatePartition(session, target, ({ gone }) => ({ gone: Number(gone) + 1 }))
  return voidResult
})

/**
 * Releases a lease, and makes its messages available again. On the shared partition, a non-null `turn` releases only
 * the messages that one `take` call fetched.
 */
function releaseLease(
  session: Session,
  { topic, partition, group, key }: GroupPartition,
  epoch: number,
  turn: number | null,
  died: boolean,
): void {
  if (partition >= 0) {
    const row = session.get('queue_place', key)
    if (row?.['epoch'] === epoch) write(session, 'queue_place', key, { ...row, held: false })
    return
  }
  const name = `${topic}/${group}/${epoch}`
  const member = session.get('queue_member', name)
  if (member === undefined) return
  write(session, 'queue_member', name, turn === null ? null : { ...member, turn: turn + 1 })
  for (const target of allPartitions(0).map((each) => groupPartitionOf(topic, each, group))) {
    const free = messagesAt(session, target).filter((row) => row['holder'] === epoch && (turn === null || row['turn'] === turn))
    if (free.length === 0) continue
    for (const row of free) putMessage(session, { ...row, holder: null, interrupted: row['interrupted'] === true || died })
    updatePartition(session, target, ({ taken }) => ({ taken: Math.min(Number(taken), Number(free[0]?.['position']) - 1) }))
    notify(session, topic, partition)
  }
}
registerWrite(calls.extend, (session, [topic, partition, group, epoch, ttlMs]) => {
  const target = groupPartitionOf(topic, Number(partition), group)
  const ends = nowMs() + Number(ttlMs)
  if (target.partition >= 0) {
    const row = rowAt(session, target)
    const stays = row?.['epoch'] === Number(epoch) && row['held'] === true
    if (stays) updatePartition(session, target, () => ({ ends }))
    return rowsOf('stays:bool', [{ stays }])
  }
  for (const member of session.all('queue_member'))
    if (
      member['topic'] === target.topic &&
      member['name'] === group &&
      member['epoch'] !== Number(epoch) &&
      Number(member['ends']) < nowMs()
    )
      releaseLease(session, target, Number(member['epoch']), null, true)
  const name = `${topic}/${group}/${epoch}`
  const own = session.get('queue_member', name)
  if (own !== undefined) write(session, 'queue_member', name, { ...own, ends })
  return rowsOf('stays:bool', [{ stays: own !== undefined }])
})
registerWrite(calls.giveUp, (session, [topic, partition, group, epoch, turn]) => {
  releaseLease(session, groupPartitionOf(topic, Number(partition), group), Number(epoch), Number(turn), false)
  return voidResult
})
registerWrite(calls.release, (session, [topic, partition, group, epoch]) => {
  releaseLease(session, groupPartitionOf(topic, Number(partition), group), Number(epoch), null, false)
  return voidResult
})

const countMembers = (session: Session, topic: unknown, group: unknown): number =>
  session.all('queue_member').filter((row) => row['topic'] === Number(topic) && row['name'] === group && Number(row['ends']) > nowMs())
    .length

/** One request to a polling statement of src/components/queue/postgres/polling-sql.ts. */
type PollRequest = Record<'ord' | 'topic' | 'partition' | 'epoch' | 'ttl' | 'taken' | 'within', number> & { readonly name: string }
const pollRequestsOf = ([json]: Values): PollRequest[] =>
  (JSON.parse(String(json)) as PollRequest[]).map((each, n) => ({ ...each, ord: n + 1 }))
const groupRows = (session: Session, table: string, { topic, name }: PollRequest): Row[] =>
  session.all(table).filter((row) => row['topic'] === topic && row['name'] === name)
register(
  calls.sharing,
  nonBlocking((session, values) => {
    const rows = pollRequestsOf(values).map((request) => {
      const free = groupRows(session, 'queue_place', request)
        .filter(({ partition, held, ends }) => Number(partition) >= 0 && !(held === true && Number(ends) > nowMs()))
        .map(({ partition }) => Number(partition))
      return {
        ord: request.ord,
        consumers: countMembers(session, request.topic, request.name),
        free: JSON.stringify(free.sort((a, b) => a - b)),
      }
    })
    return rowsOf('ord:int consumers:int free:text', rows)
  }),
)
// Unlike the real statement, this simulation waits for the locks on its topics, so it never reports a row as locked.
register(calls.extendAll, function* (session, values) {
  const requests = pollRequestsOf(values)
  for (const topic of new Set(requests.map(({ topic }) => String(topic)).sort())) yield* session.lock('queue', topic)
  if (session.transaction !== null) session.transaction.isAsyncCommit = true
  const hasExpiredPeer = (request: PollRequest): boolean =>
    request.partition < 0 &&
    groupRows(session, 'queue_member', request).some(({ epoch, ends }) => epoch !== request.epoch && Number(ends) < nowMs())
  const extended = requests.filter(
    (request) =>
      !hasExpiredPeer(request) && holdsLease(session, groupPartitionOf(request.topic, request.partition, request.name), request.epoch),
  )
  for (const { topic, partition, name, epoch, ttl } of extended) {
    const [table, key] =
      partition < 0 ? ['queue_member', `${topic}/${name}/${epoch}`] : ['queue_place', groupPartitionOf(topic, partition, name).key]
    write(session, table, key, { ...session.get(table, key), ends: nowMs() + ttl })
  }
  return rowsOf(
    'ord:int state:text',
    requests.map((request) => ({ ord: request.ord, state: extended.includes(request) ? 'extended' : 'alone' })),
  )
})
register(
  calls.takable,
  nonBlocking((session, values) => {
    const isTakable = (request: PollRequest, partition: number): boolean => {
      const target = groupPartitionOf(request.topic, partition, request.name)
      const { waiting, next, gone, taken } = rowAt(session, target) ?? {}
      if (!holdsLease(session, target, request.epoch) || waiting === false) return true
      if (Number(next) - 1 > Math.max(Number(gone), partition < 0 ? Number(taken) : request.taken)) return true
      return messagesAt(session, target).some(({ due }) => due !== null && Number(due) <= nowMs() + request.within)
    }
    const partitionsOf = ({ partition }: PollRequest): readonly number[] => (partition < 0 ? allPartitions(0) : [partition])
    return rowsOf(
      'ord:int',
      pollRequestsOf(values).filter((request) => partitionsOf(request).some((partition) => isTakable(request, partition))),
    )
  }),
)
register(
  calls.counts,
  nonBlocking((session, [topic, group]) =>
    rowsOf(
      'partition:int depth:int delayed:int gone:int epoch:int dead:int oldest:int leases:int',
      session
        .all('queue_place')
        .filter((row) => row['topic'] === Number(topic) && row['name'] === group)
        .map((row) => {
          const target = groupPartitionOf(topic, Number(row['partition']), group)
          const first = messagesAt(session, target).find(({ position }) => Number(position) > 0)
          const isHeld = row['held'] === true && Number(row['ends']) > nowMs()
          return {
            ...row,
            depth: Number(row['next']) - 1 - Number(row['gone']),
            dead: session.all('queue_dead').filter((dead) => dead['place'] === target.key).length,
            oldest: first?.['published_at'] ?? null,
            leases: target.partition < 0 ? countMembers(session, topic, group) : Number(isHeld),
          }
        }),
    ),
  ),
)
