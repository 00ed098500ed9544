/**
 * The functions of src/queue/postgres/sql.ts, on tables like those beside it. Each
 * call that changes something has its topic for itself until its commit.
 */
import { queueCalls } from '../../../dist/queue/postgres/statements.js'
import { leaseOver, queueChannel } from '../../../dist/queue/postgres/sql.js'
import { lastVersion } from '../../../dist/connections/migration-steps.js'
import { placeSql } from '../../../dist/connections/postgres/shared-tables.js'
import { queueTables, sharedQueue } from '../../../dist/queue/postgres/sql.js'
import { allPartitions } from '../../../dist/queue/partition.js'
import { world } from '../world.ts'
import type { Result, Session, Values, Wait } from './contract.ts'
import { atOnce, know, rowsOf } from './statement.ts'
import { SqlError } from './transaction.ts'
import { list, Out, type Row } from './wire.ts'

const calls = queueCalls('public')
const nothing = rowsOf('nothing:text', [{}])
const numbers = (text: string | null | undefined): number[] => list(text).map(Number)
/** The clock of the server, in milliseconds since 1970. */
const nowMs = (): number => Math.floor(1_700_000_000_000 + world.now)

/** What a group sees of a partition: two rows of the real tables. */
interface Place {
  readonly key: string
  readonly topic: number
  readonly partition: number
  readonly group: string
}

const placeOf = (topic: unknown, partition: number, group: unknown): Place => ({
  key: `${topic}/${partition}/${group}`,
  topic: Number(topic),
  partition,
  group: String(group),
})
const rowAt = (session: Session, { key }: Place): Row | undefined => session.get('queue_place', key)
const write = (session: Session, table: string, key: string, row: Row | null): void => session.transaction?.write(table, key, row)
function change(session: Session, place: Place, next: (row: Row) => Row): void {
  const row = rowAt(session, place)
  if (row !== undefined) write(session, 'queue_place', place.key, { ...row, ...next(row) })
}
const placesOf = (session: Session, topic: number, partition: number): Place[] =>
  session.all('queue_group').flatMap((row) => (row['topic'] === topic ? [placeOf(topic, partition, row['name'])] : []))

const messagesAt = (session: Session, { key }: Place): Row[] =>
  session
    .all('queue_message')
    .filter((row) => row['place'] === key)
    .sort((a, b) => Number(a['position']) - Number(b['position']))
const keep = (session: Session, row: Row): void => write(session, 'queue_message', `${row['place']}/${row['position']}`, row)
const drop = (session: Session, row: Row): void => write(session, 'queue_message', `${row['place']}/${row['position']}`, null)

/** Those who listen hear it at once: they look again, and wait for the commit. */
function notify(session: Session, topic: number, partition: number): void {
  for (const each of session.server.sessions) {
    if (!each.locked.has(queueChannel)) continue
    const out = new Out()
    out.begin('A')
    out.int32(session.process)
    out.text(queueChannel)
    out.text(`${topic} ${Math.max(partition, -1)}`)
    out.end()
    each.socket.write(out.take())
  }
}

/** A function that changes something. */
function knowChange(text: string, run: (session: Session, values: Values) => Result): void {
  // Those that do something with messages that are there.
  const late = /_(take|acknowledge|record|put_back|bury|extend)\(/.test(text)
  know(text, function* (session: Session, values: Values): Generator<Wait, Result, void> {
    yield* session.lock('queue', String(values[0]))
    const { transaction } = session
    if (transaction !== null) transaction.late = late
    return run(session, values)
  })
}

function holds(session: Session, place: Place, epoch: number): boolean {
  const row = rowAt(session, place)
  return place.partition < 0
    ? session.get('queue_member', `${place.topic}/${place.group}/${epoch}`) !== undefined
    : row?.['held'] === true && row['epoch'] === epoch
}

function mustHold(session: Session, place: Place, epoch: number): void {
  if (!holds(session, place, epoch)) throw new SqlError(leaseOver, 'the lease is over')
}

/** Gives delayed messages that are due their place in the order. */
function promote(session: Session, place: Place): void {
  const due = messagesAt(session, place)
    .filter((row) => row['due'] !== null && Number(row['due']) <= nowMs())
    .sort((a, b) => Number(a['due']) - Number(b['due']) || Number(b['position']) - Number(a['position']))
  for (const row of due) {
    const next = Number(rowAt(session, place)?.['next'])
    drop(session, row)
    keep(session, { ...row, position: next, due: null })
    change(session, place, ({ delayed }) => ({ next: next + 1, delayed: Number(delayed) - 1, waiting: false }))
  }
}

know(
  placeSql(sharedQueue, {}),
  atOnce(() => rowsOf('wanted:text is_made:bool found:text', [{ wanted: 'public', is_made: true, found: '["public"]' }])),
)
know(
  calls.hidden,
  atOnce(() => rowsOf('hidden:text', [{ hidden: null }])),
)
know(
  calls.tables,
  atOnce(() => rowsOf('version:int', [{ version: lastVersion(queueTables('public')) }])),
)
know(
  calls.written,
  atOnce((session) => {
    // It changes something, so that its commit waits for the disk.
    write(session, 'queue_written', 'last', { at: world.now })
    return nothing
  }),
)
know(
  `listen ${queueChannel}`,
  atOnce((session) => {
    session.locked.add(queueChannel)
    return { tag: 'LISTEN' }
  }),
)

knowChange(calls.declare, (session, [name, partitions, most, groups]) => {
  const known = session.get('queue_topic', String(name))
  const n = Number(known?.['n'] ?? session.all('queue_topic').length + 1)
  const row = known ?? { n, name: String(name), partitions: Number(partitions), messages_max: Number(most), reuses_ids: false }
  write(session, 'queue_topic', String(name), row)
  for (const group of list(groups)) {
    if (session.get('queue_group', `${n}/${group}`) !== undefined) continue
    write(session, 'queue_group', `${n}/${group}`, { topic: n, name: group })
    for (const partition of allPartitions(Number(row['partitions']))) {
      const place = placeOf(n, partition, group)
      const counts = { next: 1, first: 0, delayed: 0, gone: 0, taken: 0, epoch: 0, ends: 0 }
      write(session, 'queue_place', place.key, { topic: n, partition, name: group, ...counts, held: false, waiting: false })
    }
  }
  return rowsOf('n:int partitions:int reuses_ids:bool', [row])
})
know(
  calls.open,
  atOnce((session, [name]) =>
    rowsOf(
      'n:int partitions:int',
      [session.get('queue_topic', String(name))].filter((row) => row !== undefined),
    ),
  ),
)
know(
  calls.groups,
  atOnce((session, [topic]) =>
    rowsOf(
      'name:text',
      session.all('queue_group').filter((row) => row['topic'] === Number(topic)),
    ),
  ),
)
know(
  calls.paused,
  atOnce((session, [topic, name]) => rowsOf('paused:bool', session.get('queue_group', `${topic}/${name}`) ? [{ paused: false }] : [])),
)

// State 0: kept; 1: the id waits already; 2: the partition is full.
knowChange(calls.append, (session, [given, , messages]) => {
  const topic = Number(given)
  const max = Number(session.all('queue_topic').find((row) => row['n'] === topic)?.['messages_max'])
  const states = (JSON.parse(String(messages)) as Record<'p' | 'i' | 'k' | 'h' | 'b' | 't' | 'a', string | number | null>[]).map(
    (message) => {
      const partition = Number(message.p)
      const places = placesOf(session, topic, partition)
      const held = (row: Row | undefined): number => Number(row?.['next']) - 1 - Number(row?.['gone']) + Number(row?.['delayed'])
      if (places.some((place) => messagesAt(session, place).some((row) => row['id'] === message.i))) return 1
      if (places.some((place) => held(rowAt(session, place)) >= max)) return 2
      for (const place of places) {
        promote(session, place)
        const { next, first, delayed, waiting } = rowAt(session, place) as Row
        const isLate = Number(message.a ?? 0) > nowMs()
        const position = isLate ? Number(first) - 1 : Number(next)
        const { i: id, k: key, h: headers, b: body, t: publishedAt, a: availableAt } = message
        const times = { published_at: publishedAt, available_at: availableAt, due: isLate ? availableAt : null }
        const tries = { attempts: 0, crashes: 0, interrupted: false, redriven: 0, holder: null, turn: null }
        keep(session, { place: place.key, partition, position, id, key, headers, body, ...times, ...tries })
        if (waiting === true) notify(session, topic, partition)
        change(session, place, () =>
          isLate ? { first: position, delayed: Number(delayed) + 1, waiting: false } : { next: position + 1, waiting: false },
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

knowChange(calls.lease, (session, [topic, partition, group, ttlMs]) => {
  const place = placeOf(topic, Number(partition), group)
  const row = rowAt(session, place)
  if (row === undefined) return rowsOf('epoch:int', [])
  const isShared = place.partition < 0
  const now = nowMs()
  if (!isShared && row['held'] === true && Number(row['ends']) > now) return rowsOf('epoch:int', [{ epoch: null }])
  // It was not released: its holder died, or stands still.
  if (!isShared && row['held'] === true)
    for (const message of messagesAt(session, place))
      if (Number(message['position']) >= 1 && Number(message['position']) <= Number(row['taken']))
        keep(session, { ...message, interrupted: true })
  const epoch = Math.max(Number(row['epoch']) + 1, now * 1_000)
  const ends = now + Number(ttlMs)
  change(session, place, ({ taken = 0 }) => ({ epoch, held: !isShared, taken: isShared ? taken : 0, ends }))
  if (isShared)
    write(session, 'queue_member', `${topic}/${group}/${epoch}`, { topic: place.topic, name: place.group, epoch, turn: 0, ends })
  return rowsOf('epoch:int', [{ epoch }])
})

const takenColumns =
  'due_ms:int partition:int position:int id:text key:text headers:text body:text published_at:int available_at:int attempts:int crashes:int interrupted:bool redriven:int'
knowChange(calls.take, (session, [topic, partitions, group, epoch, after, most, bytes, turn]) => {
  const places = numbers(partitions).map((partition) => placeOf(topic, partition, group))
  for (const place of places) promote(session, place)
  for (const place of places) mustHold(session, place, Number(epoch))
  const member = `${topic}/${group}/${epoch}`
  for (const place of places) {
    const isShared = place.partition < 0
    // A take that comes late: its client has given it up.
    if (isShared && Number(session.get('queue_member', member)?.['turn']) > Number(turn)) return rowsOf(takenColumns, [])
    const from = isShared ? Number(rowAt(session, place)?.['taken']) : Number(after)
    const free = messagesAt(session, place).filter((row) => Number(row['position']) > from && row['holder'] === null)
    let sum = 0
    const found = free.slice(0, Number(most)).filter(({ body }, nth) => {
      sum += Buffer.byteLength(String(body))
      return nth === 0 || sum <= Number(bytes)
    })
    const last = found.at(-1)
    if (last === undefined) continue
    change(session, place, () => ({ taken: last['position'] ?? 0 }))
    if (isShared) for (const row of found) keep(session, { ...row, holder: Number(epoch), turn: Number(turn) })
    return rowsOf(takenColumns, found)
  }
  const due = places.flatMap((place) => messagesAt(session, place).flatMap((row) => (row['due'] === null ? [] : [Number(row['due'])])))
  for (const place of places) if (rowAt(session, place)?.['waiting'] === false) change(session, place, () => ({ waiting: true }))
  return rowsOf(takenColumns, [{ due_ms: due.length === 0 ? null : Math.min(...due) - nowMs() }])
})

knowChange(calls.acknowledge, (session, [topic, partition, group, epoch, from, to]) => {
  const place = placeOf(topic, Number(partition), group)
  mustHold(session, place, Number(epoch))
  const [first, last] = [numbers(from), numbers(to)]
  const isDone = ({ position, holder }: Row): boolean =>
    first.some((each, n) => Number(position) >= each && Number(position) <= Number(last[n])) &&
    (place.partition >= 0 || holder === Number(epoch))
  const gone = messagesAt(session, place).filter(isDone)
  for (const row of gone) drop(session, row)
  change(session, place, (row) => ({ gone: Number(row['gone']) + gone.length }))
  return nothing
})
knowChange(calls.record, (session, [topic, partition, group, epoch, positions, attempts, crashes]) => {
  const place = placeOf(topic, Number(partition), group)
  mustHold(session, place, Number(epoch))
  const [at, tried, died] = [numbers(positions), numbers(attempts), numbers(crashes)]
  for (const row of messagesAt(session, place)) {
    const n = at.indexOf(Number(row['position']))
    if (n >= 0) keep(session, { ...row, attempts: tried[n] ?? 0, crashes: died[n] ?? 0, interrupted: false })
  }
  return nothing
})
knowChange(calls.putBack, (session, [topic, partition, group, epoch, position, attempts, crashes, delayMs]) => {
  const place = placeOf(topic, Number(partition), group)
  mustHold(session, place, Number(epoch))
  const row = messagesAt(session, place).find((each) => each['position'] === Number(position))
  if (row === undefined) return nothing
  const first = Number(rowAt(session, place)?.['first']) - 1
  const tries = { attempts: Number(attempts), crashes: Number(crashes), interrupted: false, holder: null }
  drop(session, row)
  keep(session, { ...row, ...tries, position: first, due: nowMs() + Number(delayMs) })
  change(session, place, ({ delayed, gone }) => ({ first, delayed: Number(delayed) + 1, gone: Number(gone) + 1, waiting: false }))
  return nothing
})
knowChange(calls.bury, (session, [topic, partition, group, epoch, position, code, reason]) => {
  const place = placeOf(topic, Number(partition), group)
  mustHold(session, place, Number(epoch))
  const row = messagesAt(session, place).find((each) => each['position'] === Number(position))
  if (row === undefined) return nothing
  drop(session, row)
  write(session, 'queue_dead', `${place.key}/${position}`, { ...row, code: code ?? null, reason: reason ?? null })
  change(session, place, ({ gone }) => ({ gone: Number(gone) + 1 }))
  return nothing
})

/** Ends a lease, or only one take of the shared partition; what it had is free again. */
function leave(session: Session, { topic, partition, group, key }: Place, epoch: number, turn: number | null, died: boolean): void {
  if (partition >= 0) {
    const row = session.get('queue_place', key)
    if (row?.['epoch'] === epoch) write(session, 'queue_place', key, { ...row, held: false })
    return
  }
  const name = `${topic}/${group}/${epoch}`
  const member = session.get('queue_member', name)
  if (member === undefined) return
  write(session, 'queue_member', name, turn === null ? null : { ...member, turn: turn + 1 })
  for (const place of allPartitions(0).map((each) => placeOf(topic, each, group))) {
    const free = messagesAt(session, place).filter((row) => row['holder'] === epoch && (turn === null || row['turn'] === turn))
    if (free.length === 0) continue
    for (const row of free) keep(session, { ...row, holder: null, interrupted: row['interrupted'] === true || died })
    change(session, place, ({ taken }) => ({ taken: Math.min(Number(taken), Number(free[0]?.['position']) - 1) }))
    notify(session, topic, partition)
  }
}
knowChange(calls.extend, (session, [topic, partition, group, epoch, ttlMs]) => {
  const place = placeOf(topic, Number(partition), group)
  const ends = nowMs() + Number(ttlMs)
  if (place.partition >= 0) {
    const row = rowAt(session, place)
    const stays = row?.['epoch'] === Number(epoch) && row['held'] === true
    if (stays) change(session, place, () => ({ ends }))
    return rowsOf('stays:bool', [{ stays }])
  }
  for (const member of session.all('queue_member'))
    if (
      member['topic'] === place.topic &&
      member['name'] === group &&
      member['epoch'] !== Number(epoch) &&
      Number(member['ends']) < nowMs()
    )
      leave(session, place, Number(member['epoch']), null, true)
  const name = `${topic}/${group}/${epoch}`
  const own = session.get('queue_member', name)
  if (own !== undefined) write(session, 'queue_member', name, { ...own, ends })
  return rowsOf('stays:bool', [{ stays: own !== undefined }])
})
knowChange(calls.giveUp, (session, [topic, partition, group, epoch, turn]) => {
  leave(session, placeOf(topic, Number(partition), group), Number(epoch), Number(turn), false)
  return nothing
})
knowChange(calls.release, (session, [topic, partition, group, epoch]) => {
  leave(session, placeOf(topic, Number(partition), group), Number(epoch), null, false)
  return nothing
})

const members = (session: Session, topic: unknown, group: unknown): number =>
  session.all('queue_member').filter((row) => row['topic'] === Number(topic) && row['name'] === group && Number(row['ends']) > nowMs())
    .length

/** Of src/queue/postgres/polling-sql.ts. */
type Question = Record<'ord' | 'topic' | 'partition' | 'epoch' | 'ttl' | 'taken' | 'within', number> & { readonly name: string }
const questionsOf = ([json]: Values): Question[] => (JSON.parse(String(json)) as Question[]).map((each, n) => ({ ...each, ord: n + 1 }))
const ofGroup = (session: Session, table: string, { topic, name }: Question): Row[] =>
  session.all(table).filter((row) => row['topic'] === topic && row['name'] === name)
know(
  calls.sharing,
  atOnce((session, values) => {
    const rows = questionsOf(values).map((asked) => {
      const free = ofGroup(session, 'queue_place', asked)
        .filter(({ partition, held, ends }) => Number(partition) >= 0 && !(held === true && Number(ends) > nowMs()))
        .map(({ partition }) => Number(partition))
      return { ord: asked.ord, consumers: members(session, asked.topic, asked.name), free: JSON.stringify(free.sort((a, b) => a - b)) }
    })
    return rowsOf('ord:int consumers:int free:text', rows)
  }),
)
// It waits for its topics, so it finds no row locked.
know(calls.extendAll, function* (session, values) {
  const questions = questionsOf(values)
  for (const topic of new Set(questions.map(({ topic }) => String(topic)).sort())) yield* session.lock('queue', topic)
  if (session.transaction !== null) session.transaction.late = true
  const seesDead = (asked: Question): boolean =>
    asked.partition < 0 &&
    ofGroup(session, 'queue_member', asked).some(({ epoch, ends }) => epoch !== asked.epoch && Number(ends) < nowMs())
  const extended = questions.filter(
    (asked) => !seesDead(asked) && holds(session, placeOf(asked.topic, asked.partition, asked.name), asked.epoch),
  )
  for (const { topic, partition, name, epoch, ttl } of extended) {
    const [table, key] =
      partition < 0 ? ['queue_member', `${topic}/${name}/${epoch}`] : ['queue_place', placeOf(topic, partition, name).key]
    write(session, table, key, { ...session.get(table, key), ends: nowMs() + ttl })
  }
  return rowsOf(
    'ord:int state:text',
    questions.map((asked) => ({ ord: asked.ord, state: extended.includes(asked) ? 'extended' : 'alone' })),
  )
})
know(
  calls.takable,
  atOnce((session, values) => {
    const isTakable = (asked: Question, partition: number): boolean => {
      const place = placeOf(asked.topic, partition, asked.name)
      const { waiting, next, gone, taken } = rowAt(session, place) ?? {}
      if (!holds(session, place, asked.epoch) || waiting === false) return true
      if (Number(next) - 1 > Math.max(Number(gone), partition < 0 ? Number(taken) : asked.taken)) return true
      return messagesAt(session, place).some(({ due }) => due !== null && Number(due) <= nowMs() + asked.within)
    }
    const partitionsOf = ({ partition }: Question): readonly number[] => (partition < 0 ? allPartitions(0) : [partition])
    return rowsOf(
      'ord:int',
      questionsOf(values).filter((asked) => partitionsOf(asked).some((partition) => isTakable(asked, partition))),
    )
  }),
)
know(
  calls.counts,
  atOnce((session, [topic, group]) =>
    rowsOf(
      'partition:int depth:int delayed:int gone:int epoch:int dead:int oldest:int leases:int',
      session
        .all('queue_place')
        .filter((row) => row['topic'] === Number(topic) && row['name'] === group)
        .map((row) => {
          const place = placeOf(topic, Number(row['partition']), group)
          const first = messagesAt(session, place).find(({ position }) => Number(position) > 0)
          const isHeld = row['held'] === true && Number(row['ends']) > nowMs()
          return {
            ...row,
            depth: Number(row['next']) - 1 - Number(row['gone']),
            dead: session.all('queue_dead').filter((dead) => dead['place'] === place.key).length,
            oldest: first?.['published_at'] ?? null,
            leases: place.partition < 0 ? members(session, topic, group) : Number(isHeld),
          }
        }),
    ),
  ),
)
