/**
 * How nodes share a home in PostgreSQL.
 *
 * Signs of life go over a session that is kept. The owner holds a lock in it, by
 * which others see at once that its process has ended. Behind a pooler there is
 * no such session, and only the missing signs tell.
 *
 * That session is also the first to notice a server that has fallen silent, as after
 * a failover: once a new one is answered, the batch waits no longer on an old one.
 */
import { rowSecurityWords } from '../../connections/postgres/schema.ts'
import { randomUUID } from 'node:crypto'
import type { Row } from '../../databases/contract.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { sqlState } from '../../connections/postgres/errors.ts'
import type { Part } from '../../connections/postgres/pipeline.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { within } from '../../std/async/timeout.ts'
import type { Home, HomeOptions } from '../contract.ts'
import { homeClosed } from '../batch-failures.ts'
import type { BatchMemory, Census, Life, NodeAbout, NodeRow, SeenBatch, SharedHome, Stale } from '../cluster-contract.ts'
import { closeSoon, untilItAnswers } from '../servers/recovery.ts'
import { wentBack } from './fenced-writer.ts'
import type { PostgresHome } from './home.ts'
import { Losses } from './lost-batches.ts'
import * as sql from './cluster-statements.ts'
import { mustBeHome, openPostgresHome, refuseOtherHome, type Taker } from './start.ts'

/** One for signs of life, the others for what is asked meanwhile. */
const connectionsMax = 2
/** A node of the same name that gave no sign for so long is gone, in milliseconds; and how long a new one waits for that. */
const silentMsMin = 2_000
const nameMsMax = 4_000
const namePauseMs = 200
/** Longest wait for the answer to a sign of life, in milliseconds. */
const beatTimeoutMs = 2_000
/** The same for the word that this node leaves: who cannot say it is missed soon. */
const leaveMsMax = 500

/** Throws 'database-claimed', 'database-unfit', 'queue-differs', and 'engine-unavailable' after `databaseWaitMs`. */
export async function sharePostgresHome(
  options: HomeOptions,
  handle: ParticipantHandle,
  life: Life,
  memory?: BatchMemory,
): Promise<SharedHome> {
  const participant = (await handle.connect({ branchesMax: connectionsMax, app: options.app })) as PostgresParticipant
  try {
    const deadline = performance.now() + options.databaseWaitMs
    const connection = await untilItAnswers(
      async () => {
        await mustBeHome(participant, options)
        const [found] = await participant.ask([sql.selectOwner()])
        refuseOtherHome(participant.name, found?.rows[0], options)
        return participant.keep()
      },
      deadline,
      options,
    )
    return new PostgresNodes(participant, handle, life, connection, new Losses({ app: options.app, database: participant.name }, memory))
  } catch (error) {
    await closeSoon(participant)
    throw error
  }
}

/** An answer after which a cache has nothing of this home up to this batch. */
interface Emptying {
  readonly by: SeenBatch
  readonly of: PostgresHome | null
  readonly upTo: number
}

class PostgresNodes implements SharedHome {
  readonly host: string
  silences = 0
  readonly #participant: PostgresParticipant
  readonly #handle: ParticipantHandle
  readonly #self: Life
  readonly #losses: Losses
  readonly #life = new Lifetime(homeClosed)
  #connection: PostgresConnection
  /** Resolves when there is another session in place of one that was lost, or whose server takes no writes. */
  #renewing: Promise<void> | null = null
  /** The opening whose lock is to be held here. */
  #owner: string | null = null
  #isHeld = false
  /** As this node opened it last. */
  #home: PostgresHome | null = null
  /** Closes the connections that are silent since this session was; null while it is answered. */
  #leaveSilent: (() => void) | null = null
  /** The last session that fell silent. */
  #silent: PostgresConnection | null = null
  /** Has a cache emptied, since home has lost batches. */
  #emptying: Emptying | null = null
  /** The last that was done. */
  #emptied: Emptying | null = null

  constructor(participant: PostgresParticipant, handle: ParticipantHandle, life: Life, connection: PostgresConnection, losses: Losses) {
    this.#losses = losses
    this.#participant = participant
    this.#handle = handle
    this.#self = life
    this.#connection = connection
    this.host = connection.localAddress ?? '127.0.0.1'
  }

  async join(about: NodeAbout): Promise<void> {
    const startedAt = performance.now()
    const { name, life } = this.#self
    for (;;) {
      const [entered = []] = await this.#tell(sql.enter(name, life, this.#stored(about), silentMsMin))
      if (entered.length > 0) return
      if (performance.now() - startedAt > nameMsMax)
        throw new HeadraceError('node-name-taken', `Another node named '${name}' is running on this home. Give this node a different name.`)
      await pause(namePauseMs, this.#life.signal)
    }
  }

  async beat(about: NodeAbout): Promise<Census> {
    for (;;) {
      const known = this.#home?.batch ?? 0
      const hear = this.#losses.asks()
      // First the sign, then the look: who takes home from this node has seen the one, or is seen by the other.
      const [present = [], seen = []] = await this.#tell(sql.sign(this.#self.name, this.#self.life, this.#stored(about)), sql.census())
      if (this.#owner !== null && !this.#isHeld) await this.#hold(this.#owner)
      const census = await this.#withSubscription(sql.censusIn(seen))
      if (present.length === 0 || census.ownership === null) await this.#refuseHidden()
      hear(census)
      if (present.length === 0) await this.join(about)
      else if (census.batch < known) return { ...census, lost: wentBack(this.#participant.name, known, census.batch) }
      else return census
    }
  }

  async open(options: HomeOptions, seen: Census): Promise<Home> {
    this.#life.check()
    const owner = sql.ownerAfter(seen, randomUUID())
    await this.#hold(owner)
    try {
      const node = this.#self.name
      const check: Taker['check'] = (row, sign) => refuseChanged(row, sign, seen, { node, owner })
      this.#home = await openPostgresHome(options, this.#handle, {
        node,
        owner,
        check,
        committed: (batch) => this.#losses.committed(batch),
      })
      return this.#home
    } catch (error) {
      // With a session that is lost, its lock is, too.
      await this.#hold(null).catch(() => undefined)
      // Somebody has the row of home: another node that takes it, or the owner.
      throw HeadraceError.is(error) && error.code === 'row-locked' ? new HeadraceError('home-taken', undefined, { cause: error }) : error
    }
  }

  async probe(): Promise<void> {
    // A session more, as whoever opens home needs.
    const participant = await this.#handle.connect({ branchesMax: 1 })
    try {
      this.#life.check()
      const wrong = (await this.#life.during(participant.check(true))).find(({ level }) => level === 'error')
      if (wrong !== undefined) throw new HeadraceError('database-unfit', wrong.message, { details: { database: participant.name } })
    } finally {
      await closeSoon(participant)
    }
  }

  async connectionsLeft(): Promise<number> {
    const [[row] = []] = await this.#tell(sql.connectionsLeft())
    return Math.max(0, Number(row?.['free']))
  }

  async propose(successor: string): Promise<void> {
    await this.#ask(sql.propose(successor))
  }

  async drain(name: string, draining: boolean): Promise<boolean> {
    return (await this.#ask(sql.drain(name, draining))).length > 0
  }

  async forget({ name, beat }: NodeRow): Promise<void> {
    await this.#ask(sql.forget(name, beat))
  }

  async stale(since: SeenBatch | null): Promise<Stale> {
    // Who comes back with that answer has done as it says.
    if (since !== null && since === this.#emptying?.by) this.#emptied = this.#emptying
    const home = this.#home
    const last = home?.batch ?? 0
    const known = home === this.#emptied?.of && last === this.#emptied.upTo ? 0 : last
    const stale = sql.staleIn(await this.#ask(sql.staleSince(since?.batch ?? 0)), since)
    if (stale.seen.batch >= known) return stale
    // A cache has more of its own owner's batches than it has asked about. What of them is lost, nobody can tell.
    this.#emptying = { by: stale.seen, of: home, upTo: last }
    return { ...stale, keys: null }
  }

  close(): Promise<void> {
    return this.#life.close(async () => {
      const { name, life } = this.#self
      // Behind all that this session was told; and nothing follows it, which would enter the node again.
      if (this.#self.hasFailed?.() !== true) await within(this.#send(sql.leave(name, life)), leaveMsMax).catch(() => undefined)
      this.#connection.destroy()
      await closeSoon(this.#participant)
    })
  }

  async #withSubscription(census: Census): Promise<Census> {
    if (census.nodes.every(({ about }) => about.challenge !== undefined)) return census
    const isSubscriber = (await this.#finds(sql.subscribed())) === true && (await this.#finds(sql.subscribing())) !== false
    return { ...census, isSubscriber }
  }

  /** Whether a catalog has such a row; null when this role may not read it. */
  async #finds(part: Part): Promise<boolean | null> {
    try {
      const [found = []] = await this.#tell(part)
      return found.length > 0
    } catch (error) {
      if (HeadraceError.is(error) && sqlState(error.cause) === '42501') return null
      throw error
    }
  }

  #stored(about: NodeAbout): sql.StoredAbout {
    return { ...about, pooled: this.#connection.greeting.pooled }
  }

  /** Throws when row-level security may be the reason why rows are missing. */
  async #refuseHidden(): Promise<void> {
    const { own, name } = this.#participant
    const { hidden } = await this.#life.during(own.access(this.#connection, own.schema))
    if (hidden === null) return
    const { problem, remedy } = rowSecurityWords(hidden)
    own.changed()
    throw new HeadraceError('engine-unavailable', `PostgreSQL '${name}' ${problem} ${remedy}`, { details: { database: name } })
  }

  async #ask(part: Part): Promise<readonly Row[]> {
    const [result] = await this.#participant.ask([part])
    return result?.rows ?? []
  }

  /** Over the session that is kept, in this order, and each in a transaction of its own. */
  async #tell(...parts: readonly Part[]): Promise<readonly Row[][]> {
    this.#life.check()
    if (this.#connection.lost !== null || this.#connection.isReadOnly) {
      this.#renewing ??= this.#renew().finally(() => (this.#renewing = null))
      await this.#renewing
      this.#life.check()
    }
    const { own } = this.#participant
    if (!own.isKnown) await this.#life.during(own.find(this.#connection))
    const answers = await Promise.all(parts.map((part) => this.#send(part)))
    this.#leaveSilent?.()
    this.#leaveSilent = null
    return answers
  }

  async #send(part: Part): Promise<Row[]> {
    const { own } = this.#participant
    try {
      return (await this.#connection.flight(own.placed([part]), 'call', beatTimeoutMs))[0]?.rows ?? []
    } catch (error) {
      throw own.judged(error)
    }
  }

  /** A new session takes the lock again. */
  async #renew(): Promise<void> {
    if (this.#connection.lost?.code === 'engine-timeout' && this.#connection !== this.#silent) {
      this.#silent = this.#connection
      this.silences += 1
      const doubts = [this.#participant.doubt(), this.#home?.doubt()]
      this.#leaveSilent = () => {
        for (const leave of doubts) leave?.()
      }
    }
    this.#connection.release()
    this.#connection = await this.#life.during(this.#participant.keep(), (late) => late.destroy())
    if (this.#owner !== null) await this.#hold(this.#owner)
  }

  /** Where others look at the lock in this moment, the next sign of life tries again. */
  async #hold(owner: string | null): Promise<void> {
    this.#owner = owner
    this.#isHeld = this.#connection.greeting.pooled
    if (this.#isHeld) return
    const parts = [sql.dropLocks(), ...(owner === null ? [] : [sql.holdLock(owner)])]
    const results = await this.#connection.flight(parts, 'call', beatTimeoutMs)
    this.#isHeld = results[1]?.rows[0]?.['held'] === true
  }
}

/** Throws 'home-taken' when another node was faster, or the owner that was taken for gone has given a sign. */
function refuseChanged(
  row: Row | undefined,
  sign: Row | undefined,
  { ownership, batch, nodes }: Census,
  self: Pick<Taker, 'node' | 'owner'>,
): void {
  if (row === undefined && ownership === null) return
  // It has taken home, and the answer was lost.
  if (row?.['owner'] === self.owner) return
  const beat = nodes.find(({ name }) => name === ownership?.node)?.beat
  // A node that has left home, or cannot serve it, goes on giving signs.
  const free = ownership?.node === self.node || ownership?.closed === true || (sign !== undefined && !sql.aboutIn(sign).fit)
  const same =
    row?.['owner'] === ownership?.owner &&
    Number(row?.['epoch']) === ownership?.epoch &&
    Number(row?.['batch']) === batch &&
    (free || (sign === undefined ? undefined : Number(sign['beat'])) === beat)
  if (!same) throw new HeadraceError('home-taken')
}
