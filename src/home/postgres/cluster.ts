/**
 * Implements `SharedHome`, which lets several nodes share a home in PostgreSQL.
 *
 * Each node sends its heartbeats over one long-lived session. The owner holds an advisory lock in that session, so
 * other nodes see immediately when the owner's process has exited. A connection pooler provides no such session, and a
 * dead owner is then detected only by its missing heartbeats.
 *
 * The heartbeat session is also the first to notice an unresponsive server, for example after a failover. As soon as a
 * new session gets a response, the old connections that are still waiting are closed, so that they no longer block the
 * batch.
 */
import { rowSecurityMessages } from '../../connections/postgres/schema.ts'
import { randomUUID } from 'node:crypto'
import type { Row } from '../../databases/contract.ts'
import { type ParticipantHandle, preventsStart } from '../../databases/participant-contract.ts'
import type { PostgresConnection } from '../../connections/postgres/connection.ts'
import type { PipelineStatement } from '../../connections/postgres/pipeline.ts'
import type { PostgresParticipant } from '../../databases/postgres/participant.ts'
import { inHomeSchema } from '../../databases/postgres/system-tables/system-schema.ts'
import { pause } from '../../std/async/backoff.ts'
import { notify } from '../../std/diagnostics.ts'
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
import { homeServerOf, otherServersOf } from '../file-locations.ts'
import { closeWithTimeout, probeServer, retryWhileUnavailable } from '../servers/recovery.ts'
import { withServers } from '../servers/with-servers.ts'
import { lostBatchesError } from './fenced-writer.ts'
import type { PostgresHome } from './home.ts'
import { LostBatchDetector } from './lost-batch-detector.ts'
import { otherVersionError, withoutOtherVersions } from './other-versions.ts'
import * as sql from './cluster-statements.ts'
import { prepareHomeDatabase, openPostgresHome, refuseOtherHome, type Takeover } from './start.ts'

/** One connection is for heartbeats, and the other is for concurrent queries. */
const connectionsMax = 2
/**
 * A node with the same name or another version counts as dead after `silentMsMin` without a heartbeat. A joining node
 * waits up to `joinMsMax` for that.
 */
const silentMsMin = 2_000
const joinMsMax = 4_000
const joinPauseMs = 200
const heartbeatTimeoutMs = 2_000
/** If deregistering at shutdown fails, the other nodes soon notice the missing heartbeats. */
const leaveMsMax = 500
const serverChecksMsMax = 2_000

/** Throws 'database-claimed', 'database-unfit' or 'queue-differs', or 'engine-unavailable' after `databaseWaitMs`. */
export async function sharePostgresHome(
  options: HomeOptions,
  handle: ParticipantHandle,
  identity: NodeIdentity,
  lastBatchStore?: LastBatchStore,
): Promise<SharedHome> {
  const participant = (await handle.connect({ branchesMax: connectionsMax, app: options.app })) as PostgresParticipant
  try {
    const deadline = performance.now() + options.databaseWaitMs
    if (options.isRestart !== true) await checkServers(options)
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
      options,
      identity,
      connection,
      new LostBatchDetector({ app: options.app, database: participant.name }, lastBatchStore),
    )
  } catch (error) {
    await closeWithTimeout(participant)
    throw error
  }
}

/** The checks that fail on a read-only server. Such a server counts as unavailable, because a failover may be in progress. */
const readOnlyChecks: readonly unknown[] = ['writable', 'read-only']

const isUnavailable = (error: unknown): boolean =>
  HeadraceError.is(error) && (error.retryable || readOnlyChecks.includes(error.details?.['check']))

/** Throws if one of the app's other databases responds and is not fit for use. A node starts without a database that is unavailable. */
async function checkServers(options: HomeOptions): Promise<void> {
  const checks = otherServersOf(options).map((handle) => probeServer(handle, options.app, serverChecksMsMax))
  for (const result of await Promise.allSettled(checks))
    if (result.status === 'rejected' && !isUnavailable(result.reason)) throw result.reason
}

/**
 * A result of `invalidatedSince` that told the cache to clear itself. The cleared cache holds no data from the batches
 * up to `upTo`, which the home `of` committed.
 */
interface CacheFlush {
  readonly by: ObservedBatch
  readonly of: PostgresHome | null
  readonly upTo: number
}

class PostgresCluster implements SharedHome {
  readonly host: string
  readonly servers: readonly string[]
  timeoutCount = 0
  readonly #participant: PostgresParticipant
  readonly #handle: ParticipantHandle
  readonly #options: HomeOptions
  readonly #identity: NodeIdentity
  readonly #lossDetector: LostBatchDetector
  readonly #lifetime = new Lifetime(homeClosedError)
  /** The names of the nodes of other versions that the log has reported. */
  readonly #reportedNodes = new Set<string>()
  #connection: PostgresConnection
  /** Resolves when a lost or read-only heartbeat session has been replaced. Null if no reconnect is in progress. */
  #renewing: Promise<void> | null = null
  /** The name of the owner whose advisory lock the heartbeat session should hold, or null if it should hold no lock. */
  #owner: string | null = null
  #holdsLock = false
  #home: PostgresHome | null = null
  /** Closes the connections that have received no data since the heartbeat session timed out. Null while it is healthy. */
  #closeSuspectConnections: (() => void) | null = null
  #timedOutConnection: PostgresConnection | null = null
  /** The latest request to clear the cache because home has lost batches. */
  #pendingFlush: CacheFlush | null = null
  /** The latest request to clear the cache that the cache is known to have carried out. */
  #completedFlush: CacheFlush | null = null

  constructor(
    participant: PostgresParticipant,
    options: HomeOptions,
    identity: NodeIdentity,
    connection: PostgresConnection,
    lossDetector: LostBatchDetector,
  ) {
    this.#lossDetector = lossDetector
    this.#participant = participant
    this.#handle = homeServerOf(options) as ParticipantHandle
    this.#options = options
    this.servers = otherServersOf(options).map(({ name }) => name)
    this.#identity = identity
    this.#connection = connection
    this.host = connection.localAddress ?? '127.0.0.1'
  }

  async join(info: NodeInfo): Promise<void> {
    const startedAt = performance.now()
    const { name, life: incarnation } = this.#identity
    for (;;) {
      const [stateRows = []] = await this.#queryInSession(sql.clusterState())
      const [other] = await this.#liveNodesOfOtherVersions(stateRows, info.version)
      if (other === undefined) {
        const [entered = []] = await this.#queryInSession(sql.upsertNode(name, incarnation, this.#toStoredInfo(info), silentMsMin))
        if (entered.length > 0) return
      }
      if (performance.now() - startedAt > joinMsMax)
        throw other === undefined ? nameTakenError(name) : otherVersionError(other, info.version)
      await pause(joinPauseMs, this.#lifetime.signal)
    }
  }

  async heartbeat(info: NodeInfo): Promise<ClusterState> {
    for (;;) {
      const known = this.#home?.batch ?? 0
      const observe = this.#lossDetector.beginCheck()
      // Write the heartbeat before reading the cluster state. A node that takes over concurrently then either sees this
      // heartbeat, or appears as the owner in the state that is read.
      const [present = [], stateRows = []] = await this.#queryInSession(
        sql.heartbeat(this.#identity.name, this.#identity.life, this.#toStoredInfo(info)),
        sql.clusterState(),
      )
      if (this.#owner !== null && !this.#holdsLock) await this.#acquireOwnerLock(this.#owner)
      const others = await this.#liveNodesOfOtherVersions(stateRows, info.version)
      for (const other of others) this.#warnOnce(other, info.version)
      const state = withoutOtherVersions(sql.clusterStateIn(stateRows), others, info.version)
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
      return await withServers(this.#home, otherServersOf(options), options)
    } catch (error) {
      // Release the owner's lock. Errors can be ignored, because a lost session has also lost its lock.
      await this.#acquireOwnerLock(null).catch(() => undefined)
      // 'row-locked' means that home's row is locked, either by the current owner or by another node that is taking over.
      throw HeadraceError.is(error) && error.code === 'row-locked' ? new HeadraceError('home-taken', undefined, { cause: error }) : error
    }
  }

  async probe(): Promise<void> {
    // Probe with an additional database session, because opening home as the owner would also need one.
    const participant = await this.#handle.connect({ branchesMax: 1 })
    try {
      this.#lifetime.throwIfClosed()
      const problem = (await this.#lifetime.untilClosed(participant.check(true))).find(preventsStart)
      if (problem !== undefined) throw new HeadraceError('database-unfit', problem.message, { details: { database: participant.name } })
    } finally {
      await closeWithTimeout(participant)
    }
  }

  async probeServers(): Promise<void> {
    const { app, statementTimeoutMs } = this.#options
    await Promise.all(otherServersOf(this.#options).map((handle) => probeServer(handle, app, statementTimeoutMs, this.#lifetime.signal)))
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
    // A caller that passes the batch of a request to clear the cache as `since` has cleared its cache.
    if (since !== null && since === this.#pendingFlush?.by) this.#completedFlush = this.#pendingFlush
    const home = this.#home
    const last = home?.batch ?? 0
    const known = home === this.#completedFlush?.of && last === this.#completedFlush.upTo ? 0 : last
    const { taggingKey } = this.#options
    const [result] = await this.#participant.lookup([sql.invalidatedSince(since?.batch ?? 0, taggingKey)])
    const invalidations = sql.invalidationsIn(result?.rows ?? [], since, taggingKey)
    if (invalidations.seen.batch >= known) return invalidations
    // Home has lost batches that this node committed as the owner. The cache may contain their data, even if `since` is
    // an earlier batch. The affected keys are unknown, so clear the whole cache.
    this.#pendingFlush = { by: invalidations.seen, of: home, upTo: last }
    return { ...invalidations, keys: null }
  }

  async invalidatedInPartitions(since: ReadonlyMap<string, ObservedBatch | null>): Promise<Invalidations[]> {
    const homes = [...since]
    const { taggingKey } = this.#options
    const results = await this.#participant.lookup(
      homes.map(([schema, known]) => inHomeSchema(schema, sql.invalidatedSince(known?.batch ?? 0, taggingKey))),
    )
    return homes.map(([, known], index) => sql.invalidationsIn(results[index]?.rows ?? [], known, taggingKey))
  }

  close(): Promise<void> {
    return this.#lifetime.close(async () => {
      const { name, life: incarnation } = this.#identity
      // Use the heartbeat session, so that no statement that could register the node again runs after this one.
      if (this.#identity.hasFailed?.() !== true)
        await withTimeout(this.#send(sql.leave(name, incarnation)), leaveMsMax).catch(() => undefined)
      this.#connection.destroy()
      await closeWithTimeout(this.#participant)
    })
  }

  /** Also removes the dead nodes of other versions from home, because the cluster state leaves them out. */
  async #liveNodesOfOtherVersions(stateRows: readonly Row[], version: string): Promise<NodeRow[]> {
    const live: NodeRow[] = []
    for (const { node, silentMs } of sql.otherVersionsIn(stateRows, version)) {
      if (silentMs > silentMsMin) await this.#queryInSession(sql.removeNode(node.name, node.beat))
      else live.push(node)
    }
    return live
  }

  #warnOnce(other: NodeRow, version: string): void {
    if (this.#reportedNodes.has(other.name)) return
    this.#reportedNodes.add(other.name)
    notify(this.#options.app, 'warn', otherVersionError(other, version).message)
  }

  #toStoredInfo(info: NodeInfo): sql.StoredNodeInfo {
    const { taggingKey } = this.#options
    const tagging = taggingKey === undefined || this.#owner === null ? undefined : taggingKey + this.#owner
    return { ...info, pooled: this.#connection.serverInfo.pooled, tagging }
  }

  /** Throws 'engine-unavailable' if row-level security may be hiding rows of home's tables. */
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

  /** Runs the statements in order on the long-lived heartbeat session, each in its own transaction. */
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

  /** Replaces the heartbeat session, and acquires the owner's lock again in the new one. */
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

  /**
   * Tries to acquire the advisory lock for `owner`, or only releases the current lock if `owner` is null. Acquiring
   * fails if another node is testing the lock at that moment, and the next heartbeat then retries.
   */
  async #acquireOwnerLock(owner: string | null): Promise<void> {
    this.#owner = owner
    this.#holdsLock = this.#connection.serverInfo.pooled
    if (this.#holdsLock) return
    const parts = [sql.releaseLocks(), ...(owner === null ? [] : [sql.tryOwnerLock(owner)])]
    const results = await this.#connection.sendPipeline(parts, 'call', heartbeatTimeoutMs)
    this.#holdsLock = results[1]?.rows[0]?.['held'] === true
  }
}

const nameTakenError = (name: string): HeadraceError =>
  new HeadraceError('node-name-taken', `Another node named '${name}' is running on this home. Give this node a different name.`)

/** Throws 'home-taken' if another node took over first, or if the owner that was presumed dead has sent another heartbeat. */
function refuseChanged(
  row: Row | undefined,
  heartbeat: Row | undefined,
  { ownership, batch, nodes }: ClusterState,
  self: Pick<Takeover, 'node' | 'owner'>,
): void {
  if (row === undefined && ownership === null) return
  // This node's own takeover of home has already committed, but the database's response to that commit was lost.
  if (row?.['owner'] === self.owner) return
  const heartbeatCount = nodes.find(({ name }) => name === ownership?.node)?.beat
  // A node that has closed home or cannot serve it still sends heartbeats, which do not prevent the takeover.
  const free = ownership?.node === self.node || ownership?.closed === true || (heartbeat !== undefined && !sql.nodeInfoIn(heartbeat).fit)
  const same =
    row?.['owner'] === ownership?.owner &&
    Number(row?.['epoch']) === ownership?.epoch &&
    Number(row?.['batch']) === batch &&
    (free || (heartbeat === undefined ? undefined : Number(heartbeat['beat'])) === heartbeatCount)
  if (!same) throw new HeadraceError('home-taken')
}
