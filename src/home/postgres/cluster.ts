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
import { rowSecurityMessages } from '../../connections/postgres/schema.ts'
import { randomUUID } from 'node:crypto'
import type { Row } from '../../databases/contract.ts'
import type { ParticipantHandle } from '../../databases/participant-contract.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import { sqlState } from '../../connections/postgres/errors.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { withTimeout } from '../../std/async/timeout.ts'
import type { Home, HomeOptions } from '../contract.ts'
import { homeClosedError } from '../batch-failures.ts'
import type {
  LastBatchStore,
  ClusterState,
  NodeIdentity,
  NodeInfo,
  NodeRow,
  ObservedBatch,
  SharedHome,
  Invalidations,
} from '../cluster-contract.ts'
import { closeWithTimeout, retryWhileUnavailable } from '../servers/recovery.ts'
import { lostBatchesError } from './fenced-writer.ts'
import type { PostgresHome } from './home.ts'
import { LostBatchDetector } from './lost-batch-detector.ts'
import * as sql from './cluster-statements.ts'
import { prepareHomeDatabase, openPostgresHome, refuseOtherHome, type Takeover } from './start.ts'

/** One for signs of life, the others for what is asked meanwhile. */
const connectionsMax = 2
/** A node of the same name that gave no sign for so long is gone, in milliseconds; and how long a new one waits for that. */
const silentMsMin = 2_000
const nameMsMax = 4_000
const namePauseMs = 200
/** Longest wait for the answer to a sign of life, in milliseconds. */
const heartbeatTimeoutMs = 2_000
/** The same for the word that this node leaves: who cannot say it is missed soon. */
const leaveMsMax = 500

/** Throws 'database-claimed', 'database-unfit', 'queue-differs', and 'engine-unavailable' after `databaseWaitMs`. */
export async function sharePostgresHome(
  options: HomeOptions,
  handle: ParticipantHandle,
  identity: NodeIdentity,
  lastBatchStore?: LastBatchStore,
): Promise<SharedHome> {
  const participant = (await handle.connect({ branchesMax: connectionsMax, app: options.app })) as PostgresParticipant
  try {
    const deadline = performance.now() + options.databaseWaitMs
    const connection = await retryWhileUnavailable(
      async () => {
        await prepareHomeDatabase(participant, options)
        const [found] = await participant.query([sql.selectOwner()])
        refuseOtherHome(participant.name, found?.rows[0], options)
        return participant.acquireConnection()
      },
      deadline,
      options,
    )
    return new PostgresCluster(
      participant,
      handle,
      identity,
      connection,
      new LostBatchDetector({ app: options.app, database: participant.name }, lastBatchStore),
    )
  } catch (error) {
    await closeWithTimeout(participant)
    throw error
  }
}

/** An answer after which a cache has nothing of this home up to this batch. */
interface CacheFlush {
  readonly by: ObservedBatch
  readonly of: PostgresHome | null
  readonly upTo: number
}

class PostgresCluster implements SharedHome {
  readonly host: string
  timeoutCount = 0
  readonly #participant: PostgresParticipant
  readonly #handle: ParticipantHandle
  readonly #identity: NodeIdentity
  readonly #lossDetector: LostBatchDetector
  readonly #lifetime = new Lifetime(homeClosedError)
  #connection: PostgresConnection
  /** Resolves when there is another session in place of one that was lost, or whose server takes no writes. */
  #renewing: Promise<void> | null = null
  /** The opening whose lock is to be held here. */
  #owner: string | null = null
  #holdsLock = false
  /** As this node opened it last. */
  #home: PostgresHome | null = null
  /** Closes the connections that are silent since this session was; null while it is answered. */
  #closeSuspectConnections: (() => void) | null = null
  /** The last session that fell silent. */
  #timedOutConnection: PostgresConnection | null = null
  /** Has a cache emptied, since home has lost batches. */
  #pendingFlush: CacheFlush | null = null
  /** The last that was done. */
  #completedFlush: CacheFlush | null = null

  constructor(
    participant: PostgresParticipant,
    handle: ParticipantHandle,
    identity: NodeIdentity,
    connection: PostgresConnection,
    lossDetector: LostBatchDetector,
  ) {
    this.#lossDetector = lossDetector
    this.#participant = participant
    this.#handle = handle
    this.#identity = identity
    this.#connection = connection
    this.host = connection.localAddress ?? '127.0.0.1'
  }

  async join(info: NodeInfo): Promise<void> {
    const startedAt = performance.now()
    const { name, life: incarnation } = this.#identity
    for (;;) {
      const [entered = []] = await this.#queryInSession(sql.upsertNode(name, incarnation, this.#toStoredInfo(info), silentMsMin))
      if (entered.length > 0) return
      if (performance.now() - startedAt > nameMsMax)
        throw new HeadraceError('node-name-taken', `Another node named '${name}' is running on this home. Give this node a different name.`)
      await pause(namePauseMs, this.#lifetime.signal)
    }
  }

  async heartbeat(info: NodeInfo): Promise<ClusterState> {
    for (;;) {
      const known = this.#home?.batch ?? 0
      const observe = this.#lossDetector.beginCheck()
      // First the sign, then the look: who takes home from this node has seen the one, or is seen by the other.
      const [present = [], stateRows = []] = await this.#queryInSession(
        sql.heartbeat(this.#identity.name, this.#identity.life, this.#toStoredInfo(info)),
        sql.clusterState(),
      )
      if (this.#owner !== null && !this.#holdsLock) await this.#acquireOwnerLock(this.#owner)
      const state = await this.#withSubscription(sql.clusterStateIn(stateRows))
      if (present.length === 0 || state.ownership === null) await this.#refuseHiddenRows()
      observe(state)
      if (present.length === 0) await this.join(info)
      else if (state.batch < known) return { ...state, lost: lostBatchesError(this.#participant.name, known, state.batch) }
      else return state
    }
  }

  async open(options: HomeOptions, observed: ClusterState): Promise<Home> {
    this.#lifetime.throwIfClosed()
    const owner = sql.nextOwnerName(observed, randomUUID())
    await this.#acquireOwnerLock(owner)
    try {
      const node = this.#identity.name
      const check: Takeover['check'] = (row, heartbeat) => refuseChanged(row, heartbeat, observed, { node, owner })
      this.#home = await openPostgresHome(options, this.#handle, {
        node,
        owner,
        check,
        committed: (batch) => this.#lossDetector.committed(batch),
      })
      return this.#home
    } catch (error) {
      // With a session that is lost, its lock is, too.
      await this.#acquireOwnerLock(null).catch(() => undefined)
      // Somebody has the row of home: another node that takes it, or the owner.
      throw HeadraceError.is(error) && error.code === 'row-locked' ? new HeadraceError('home-taken', undefined, { cause: error }) : error
    }
  }

  async probe(): Promise<void> {
    // A session more, as whoever opens home needs.
    const participant = await this.#handle.connect({ branchesMax: 1 })
    try {
      this.#lifetime.throwIfClosed()
      const problem = (await this.#lifetime.untilClosed(participant.check(true))).find(({ level }) => level === 'error')
      if (problem !== undefined) throw new HeadraceError('database-unfit', problem.message, { details: { database: participant.name } })
    } finally {
      await closeWithTimeout(participant)
    }
  }

  async connectionsLeft(): Promise<number> {
    const [[row] = []] = await this.#queryInSession(sql.connectionsLeft())
    return Math.max(0, Number(row?.['free']))
  }

  async proposeSuccessor(successor: string): Promise<void> {
    await this.#query(sql.proposeSuccessor(successor))
  }

  async drain(name: string, draining: boolean): Promise<boolean> {
    return (await this.#query(sql.drain(name, draining))).length > 0
  }

  async removeNode({ name, beat: heartbeatCount }: NodeRow): Promise<void> {
    await this.#query(sql.removeNode(name, heartbeatCount))
  }

  async invalidatedSince(since: ObservedBatch | null): Promise<Invalidations> {
    // Who comes back with that answer has done as it says.
    if (since !== null && since === this.#pendingFlush?.by) this.#completedFlush = this.#pendingFlush
    const home = this.#home
    const last = home?.batch ?? 0
    const known = home === this.#completedFlush?.of && last === this.#completedFlush.upTo ? 0 : last
    const invalidations = sql.invalidationsIn(await this.#query(sql.invalidatedSince(since?.batch ?? 0)), since)
    if (invalidations.seen.batch >= known) return invalidations
    // A cache has more of its own owner's batches than it has asked about. What of them is lost, nobody can tell.
    this.#pendingFlush = { by: invalidations.seen, of: home, upTo: last }
    return { ...invalidations, keys: null }
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      const { name, life: incarnation } = this.#identity
      // Behind all that this session was told; and nothing follows it, which would enter the node again.
      if (this.#identity.hasFailed?.() !== true)
        await withTimeout(this.#send(sql.leave(name, incarnation)), leaveMsMax).catch(() => undefined)
      this.#connection.destroy()
      await closeWithTimeout(this.#participant)
    })
  }

  async #withSubscription(state: ClusterState): Promise<ClusterState> {
    if (state.nodes.every(({ about: info }) => info.challenge !== undefined)) return state
    const isSubscriber = (await this.#hasRow(sql.subscribed())) === true && (await this.#hasRow(sql.subscribing())) !== false
    return { ...state, isSubscriber }
  }

  /** Whether a catalog has such a row; null when this role may not read it. */
  async #hasRow(part: PipelineStatement): Promise<boolean | null> {
    try {
      const [found = []] = await this.#queryInSession(part)
      return found.length > 0
    } catch (error) {
      if (HeadraceError.is(error) && sqlState(error.cause) === '42501') return null
      throw error
    }
  }

  #toStoredInfo(info: NodeInfo): sql.StoredNodeInfo {
    return { ...info, pooled: this.#connection.serverInfo.pooled }
  }

  /** Throws when row-level security may be the reason why rows are missing. */
  async #refuseHiddenRows(): Promise<void> {
    const { systemSchema, name } = this.#participant
    const { hidden } = await this.#lifetime.untilClosed(systemSchema.readAccess(this.#connection, systemSchema.schema))
    if (hidden === null) return
    const { problem, remedy } = rowSecurityMessages(hidden)
    systemSchema.invalidate()
    throw new HeadraceError('engine-unavailable', `PostgreSQL '${name}' ${problem} ${remedy}`, { details: { database: name } })
  }

  async #query(part: PipelineStatement): Promise<readonly Row[]> {
    const [result] = await this.#participant.query([part])
    return result?.rows ?? []
  }

  /** Over the session that is kept, in this order, and each in a transaction of its own. */
  async #queryInSession(...parts: readonly PipelineStatement[]): Promise<readonly Row[][]> {
    this.#lifetime.throwIfClosed()
    if (this.#connection.lost !== null || this.#connection.isReadOnly) {
      this.#renewing ??= this.#renew().finally(() => (this.#renewing = null))
      await this.#renewing
      this.#lifetime.throwIfClosed()
    }
    const { systemSchema } = this.#participant
    if (!systemSchema.isResolved) await this.#lifetime.untilClosed(systemSchema.resolve(this.#connection))
    const results = await Promise.all(parts.map((part) => this.#send(part)))
    this.#closeSuspectConnections?.()
    this.#closeSuspectConnections = null
    return results
  }

  async #send(part: PipelineStatement): Promise<Row[]> {
    const { systemSchema } = this.#participant
    try {
      return (await this.#connection.sendPipeline(systemSchema.qualifyParts([part]), 'call', heartbeatTimeoutMs))[0]?.rows ?? []
    } catch (error) {
      throw systemSchema.mapError(error)
    }
  }

  /** A new session takes the lock again. */
  async #renew(): Promise<void> {
    if (this.#connection.lost?.code === 'engine-timeout' && this.#connection !== this.#timedOutConnection) {
      this.#timedOutConnection = this.#connection
      this.timeoutCount += 1
      const closers = [this.#participant.doubt(), this.#home?.markConnectionsSuspect()]
      this.#closeSuspectConnections = () => {
        for (const close of closers) close?.()
      }
    }
    this.#connection.release()
    this.#connection = await this.#lifetime.untilClosed(this.#participant.acquireConnection(), (late) => late.destroy())
    if (this.#owner !== null) await this.#acquireOwnerLock(this.#owner)
  }

  /** Where others look at the lock in this moment, the next sign of life tries again. */
  async #acquireOwnerLock(owner: string | null): Promise<void> {
    this.#owner = owner
    this.#holdsLock = this.#connection.serverInfo.pooled
    if (this.#holdsLock) return
    const parts = [sql.releaseLocks(), ...(owner === null ? [] : [sql.tryOwnerLock(owner)])]
    const results = await this.#connection.sendPipeline(parts, 'call', heartbeatTimeoutMs)
    this.#holdsLock = results[1]?.rows[0]?.['held'] === true
  }
}

/** Throws 'home-taken' when another node was faster, or the owner that was taken for gone has given a sign. */
function refuseChanged(
  row: Row | undefined,
  heartbeat: Row | undefined,
  { ownership, batch, nodes }: ClusterState,
  self: Pick<Takeover, 'node' | 'owner'>,
): void {
  if (row === undefined && ownership === null) return
  // It has taken home, and the answer was lost.
  if (row?.['owner'] === self.owner) return
  const heartbeatCount = nodes.find(({ name }) => name === ownership?.node)?.beat
  // A node that has left home, or cannot serve it, goes on giving signs.
  const free = ownership?.node === self.node || ownership?.closed === true || (heartbeat !== undefined && !sql.nodeInfoIn(heartbeat).fit)
  const same =
    row?.['owner'] === ownership?.owner &&
    Number(row?.['epoch']) === ownership?.epoch &&
    Number(row?.['batch']) === batch &&
    (free || (heartbeat === undefined ? undefined : Number(heartbeat['beat'])) === heartbeatCount)
  if (!same) throw new HeadraceError('home-taken')
}
