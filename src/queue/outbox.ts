/**
 * The outbox: a message is published if and only if the transaction that wrote
 * it committed.
 *
 * `add` writes rows through the database handle of that transaction. A relay
 * reads them in order, appends them to the queue, and drops them once they are
 * durable there, and never before. A crash between the two publishes them again
 * under the same ids, which the engine or the inbox of the consumer recognises.
 *
 * Order: one relay at a time, one append of a topic at a time, rows by number.
 * Numbers are given when a row is written and become visible at commit, so a key
 * keeps its order when its row is locked or changed before its message is added,
 * as a transaction about that key does anyway. The relay never goes on *after* a
 * number: it reads what is there, so a number that commits late is not missed.
 *
 * Topics do not wait for each other: free → under way → free, or held (full,
 * unknown, or its engine failed) → free after a pause. The relay reads the next
 * rows when those before are published. Only when a topic is slow or held does it
 * pass the rows of that one over, which costs the database a look at each.
 *
 * A message that the engine refuses for what it is, such as one that is too
 * large, holds up only the later ones of its key. It is tried again now and then.
 *
 * A delayed message waits here until it is due.
 */
import { checkNames, checkWhole } from '../std/bounds.ts'
import type { Database, Row, SqlValue } from '../databases/contract.ts'
import { HeadraceError, headraceErrorOf } from '../std/errors.ts'
import { isBlamed, type MessageHeaders, type NewMessage, type QueueEngine, type QueueTopic } from './contract.ts'
import { backoffMs, pause } from '../std/backoff.ts'
import { Lifetime } from '../std/lifetime.ts'
import { Wakeup } from '../std/wakeup.ts'
import { within } from '../std/within.ts'
import { tellError } from './failure.ts'
import { type InboxEngine, template, type Transact } from './inbox.ts'
import { newMessage, type PublishOptions } from './message.ts'
import { queueLimitTable } from './options.ts'
import { placeOf } from './partition.ts'
import { RelayLease } from './relay-lease.ts'
import { scriptsOf } from '../connections/step-scripts.ts'
import { outboxTables } from './tables-contract.ts'

export interface OutboxMessage extends Omit<PublishOptions, 'signal' | 'transaction'> {
  readonly topic: string
  readonly message: unknown
}

export interface RelayOptions {
  /** The engine that the messages go to. Messages wait until their topic is declared. */
  readonly engine: QueueEngine
  readonly transact: Transact
  /** Messages of one round. Default: 500. */
  readonly batch?: number
  /** Longest time until a committed message is noticed without `wake`, in milliseconds. Default: 25. */
  readonly pollMs?: number
  /** How long another process waits for a relay that died, in milliseconds. Default: 10000. */
  readonly leaseTtlMs?: number
  /** Called with errors that the relay gets over, and once for each reason why messages of a topic wait. Default: a process warning. */
  readonly onError?: (error: HeadraceError) => void
}

const table = 'message_outbox'
const retryBaseMs = 20
const retryMaxMs = 2_000
/** Up to the time before which a message must be due. Rows that say why they were refused wait like all others. */
const selectRows = `select n, topic, id, key_text, headers, body, published_at from ${table} where (available_at is null or available_at <= `
/** How long the topics of one round are waited for, in milliseconds; then the others go on. */
const patienceMs = 100
/** After a read that passed rows over and found little, the relay rests this many times as long as that took, and no longer than so many milliseconds. */
const restsPerRead = 4
const restMsMax = 100
/** How long a message that was refused is passed over, in milliseconds, and how many are; past that their topic waits. */
const refusedMs = 60_000
const refusedMax = 200

/** The tables of the outbox, for a migration; running it again changes nothing. */
export const outboxSchema: Readonly<Record<InboxEngine, string>> = scriptsOf(outboxTables)

/** Writes messages into the outbox, in the transaction of `database`. Answers their ids. Throws 'message-invalid' and 'message-too-large'. */
export async function addToOutbox(
  database: Database,
  messages: readonly OutboxMessage[],
  { messageBytesMax = queueLimitTable.messageBytesMax.default }: { readonly messageBytesMax?: number } = {},
): Promise<string[]> {
  const now = Date.now()
  const rows = messages.map(({ topic, message, ...options }) => {
    const { id, key, headers, body, availableAt } = newMessage(message, options, { partitions: 1 }, messageBytesMax, now)
    return { topic, id, key_text: key, headers: JSON.stringify(headers), body, published_at: now, available_at: availableAt }
  })
  await database.insertMany(table, rows)
  return rows.map(({ id }) => id)
}

/** Publishes what is in the outbox, until it is closed. Start one in each process: one of them works, the others wait for it to die. */
export function startOutboxRelay(options: RelayOptions): OutboxRelay {
  return new OutboxRelay(options)
}

interface OutboxRow extends Row {
  readonly n: SqlValue
  readonly topic: string
  readonly id: string
  readonly key_text: string
  readonly headers: string
  readonly body: string
  readonly published_at: SqlValue
}

/** A message that the engine refused, and until when it is passed over, in milliseconds of `performance.now()`. */
interface Refused extends Pick<OutboxRow, 'n' | 'topic' | 'key_text'> {
  readonly until: number
}

/** A condition of a statement: its text before and after its value. */
type Term = readonly [before: string, value: SqlValue, after: string]

/** Why the messages of a topic wait, and until when, in milliseconds of `performance.now()`. */
interface Held {
  readonly until: number
  readonly failures: number
  readonly code: string
}

export class OutboxRelay implements AsyncDisposable {
  readonly #options: RelayOptions
  readonly #batch: number
  readonly #pollMs: number
  readonly #ttlMs: number
  readonly #lease: RelayLease
  readonly #life = new Lifetime()
  readonly #topics = new Map<string, QueueTopic>()
  readonly #underWay = new Map<string, Promise<void>>()
  readonly #held = new Map<string, Held>()
  /** By the number of the row. */
  readonly #refused = new Map<SqlValue, Refused>()
  readonly #loop: Promise<void>
  /** Both are new in each round: its read sees what has happened before. */
  #wakeup = new Wakeup()
  /** Wakes when a topic is not under way any more, whose rows need not be passed over then. */
  #freed = new Wakeup()
  #published = 0

  constructor(options: RelayOptions) {
    checkNames('startOutboxRelay', options, ['engine', 'transact', 'batch', 'pollMs', 'leaseTtlMs', 'onError'])
    const { batch = 500, pollMs = 25, leaseTtlMs = 10_000 } = options
    checkWhole('batch', batch, 1, 10_000)
    checkWhole('pollMs', pollMs, 1, 60_000)
    checkWhole('leaseTtlMs', leaseTtlMs, 100, 3_600_000)
    this.#options = options
    this.#batch = batch
    this.#pollMs = pollMs
    this.#ttlMs = leaseTtlMs
    this.#lease = new RelayLease(leaseTtlMs)
    this.#loop = this.#run()
  }

  /** Messages that this relay has published. */
  get published(): number {
    return this.#published
  }

  /** A transaction with messages has committed: look at once. */
  wake(): void {
    this.#wakeup.wake()
  }

  /** Ends after what is under way. */
  async close(): Promise<void> {
    this.#life.end()
    await this.#loop
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.close()
  }

  async #run(): Promise<void> {
    for (let failures = 0; !this.#life.isOver; ) {
      this.#wakeup = new Wakeup()
      this.#freed = new Wakeup()
      const start = performance.now()
      const held = [...this.#held].filter(([, { until }]) => until > start).map(([topic]) => topic)
      const left = [...this.#underWay.keys(), ...held]
      // Those that nobody has seen since are gone.
      for (const [n, { until }] of this.#refused) if (until + refusedMs < start) this.#refused.delete(n)
      for (const [topic, { until }] of this.#held) if (until + refusedMs < start) this.#held.delete(topic)
      try {
        const rows = await this.#read(left)
        if (this.#life.isOver) break
        const passedMs = left.length > 0 ? performance.now() - start : 0
        const publishing = [...byTopic(rows)].filter(([topic]) => !left.includes(topic)).map(([topic, own]) => this.#start(topic, own))
        failures = 0
        if (publishing.length > 0) await within(Promise.all(publishing), patienceMs)
        if (publishing.length === 0 || (passedMs > 0 && rows.length < this.#batch)) await this.#rest(start, passedMs)
      } catch (error) {
        this.#tell(headraceErrorOf(error, 'engine-failed'))
        await pause(backoffMs(failures++, retryBaseMs, retryMaxMs), this.#life.signal)
      }
    }
    await Promise.all(this.#underWay.values())
    try {
      await this.#options.transact((database) => this.#lease.release(database))
    } catch {
      // The lease runs out.
    }
  }

  /** The next rows but those of some topics; none while another relay works. */
  #read(left: readonly string[]): Promise<OutboxRow[]> {
    return this.#options.transact(async (database) => {
      if (!(await this.#lease.hold(database))) return []
      const refused = [...this.#refused.values()].filter(({ until }) => until > performance.now())
      const terms: Term[] = [
        [selectRows, Date.now(), ')'],
        ...left.map((topic): Term => [' and topic <> ', topic, '']),
        ...refused.flatMap(passingOver),
      ]
      const texts = terms.map(([before], index) => (terms[index - 1]?.[2] ?? '') + before)
      const end = `${terms.at(-1)?.[2]} order by n limit ${this.#batch}`
      return database.sql<OutboxRow>(template(...texts, end), ...terms.map(([, value]) => value))
    })
  }

  /** Until there may be something to do after the round that began at `start`. `passedMs` is how long a read took that passed rows over. */
  async #rest(start: number, passedMs: number): Promise<void> {
    const { signal } = this.#life
    if (passedMs > 0) await this.#freed.wait({ signal, ms: Math.min(restsPerRead * passedMs, restMsMax) })
    const now = performance.now()
    // Also a topic whose pause has ended during the round, which passed it over.
    const due = [...this.#held.values()].filter(({ until }) => until > start).map(({ until }) => Math.max(0, until - now))
    // What is under way must not meet another relay: this one stays the owner.
    if (this.#underWay.size > 0) due.push(this.#ttlMs / 4)
    await this.#wakeup.wait({ signal, ms: Math.min(this.#pollMs, ...due) })
  }

  #start(name: string, rows: readonly OutboxRow[]): Promise<void> {
    const call = this.#publish(name, rows).finally(() => {
      this.#underWay.delete(name)
      this.#freed.wake()
      this.wake()
    })
    this.#underWay.set(name, call)
    return call
  }

  /** Appends rows of a topic, and drops what is durable. */
  async #publish(name: string, rows: readonly OutboxRow[]): Promise<void> {
    try {
      const topic = this.#topics.get(name) ?? (await this.#open(name))
      this.#topics.set(name, topic)
      const answers = await topic.append(rows.map((row) => messageOf(row, topic)))
      const kept = rows.filter((_, index) => answers[index] !== 'full').map(({ n }) => n)
      if (kept.length > 0) await this.#options.transact((database) => database.deleteIn(table, 'n', kept))
      this.#published += kept.length
      if (kept.length > 0) this.#held.delete(name)
      if (kept.length < rows.length) this.#hold(name, 'queue-full')
    } catch (error) {
      const why = headraceErrorOf(error, 'engine-failed')
      if (!this.#refuse(rows, why)) this.#failed(name, why)
    }
  }

  async #open(name: string): Promise<QueueTopic> {
    const { engine } = this.#options
    try {
      return await engine.open(name)
    } catch (error) {
      if (engine.find === undefined || headraceErrorOf(error, 'engine-failed').code !== 'topic-unknown') throw error
      // Another process may have declared it.
      return await engine.find(name, [])
    }
  }

  /** True when one of the rows is to blame: the others go on without it. */
  #refuse(rows: readonly OutboxRow[], why: HeadraceError): boolean {
    const blamed = rows.filter((row) => isBlamed(row, why))
    const known = blamed.filter(({ n }) => this.#refused.has(n)).length
    if (blamed.length === 0 || this.#refused.size + blamed.length - known > refusedMax) return false
    for (const { n, topic, key_text } of blamed) this.#refused.set(n, { n, topic, key_text, until: performance.now() + refusedMs })
    if (known === 0)
      this.#tell(new HeadraceError(why.code, `${why.message} It waits in ${table}, as do the later messages of its key.`, { cause: why }))
    return true
  }

  #failed(name: string, error: HeadraceError): void {
    const { code, message } = error
    if (code === 'queue-closed') return this.#life.end()
    this.#topics.delete(name)
    if (this.#held.get(name)?.code !== code)
      this.#tell(new HeadraceError(code, `${message} The messages of '${name}' wait in ${table}.`, { cause: error }))
    this.#hold(name, code)
  }

  #hold(name: string, code: string): void {
    const failures = this.#held.get(name)?.failures ?? 0
    this.#held.set(name, { until: performance.now() + backoffMs(failures, retryBaseMs, retryMaxMs), failures: failures + 1, code })
  }

  #tell(error: HeadraceError): void {
    tellError(this.#options.onError, error)
  }
}

/** Leaves out a message and, if it has a key, the later ones of that. */
const passingOver = ({ n, topic, key_text }: Refused): Term[] =>
  key_text === ''
    ? [[' and n <> ', n, '']]
    : [
        [' and (n < ', n, ''],
        [' or topic <> ', topic, ''],
        [' or key_text <> ', key_text, ')'],
      ]

function byTopic(rows: readonly OutboxRow[]): Map<string, OutboxRow[]> {
  const topics = new Map<string, OutboxRow[]>()
  for (const row of rows) {
    const own = topics.get(row.topic)
    if (own === undefined) topics.set(row.topic, [row])
    else own.push(row)
  }
  return topics
}

function messageOf(row: OutboxRow, topic: QueueTopic): NewMessage {
  const headers = JSON.parse(row.headers) as MessageHeaders
  return {
    partition: placeOf(row.key_text, topic, headers),
    key: row.key_text,
    id: row.id,
    headers,
    body: row.body,
    publishedAt: Number(row.published_at),
    availableAt: null,
  }
}
