/** The heartbeats of a node in the root of one database, and what they show about that database and the other nodes. */
import { HeartbeatLoop } from '../cluster/heartbeat-loop.ts'
import { PeerChallenge } from '../cluster/peer-challenge.ts'
import type { ClusterState, NodeIdentity, NodeInfo, NodeRow, SharedHome } from '../home/cluster-contract.ts'
import type { HomeOptions } from '../home/contract.ts'
import { shareHome } from '../home/open.ts'
import { detach } from '../std/async/detach.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import type { LiveNode } from './contract.ts'

/** A node counts as dead, and a database as unreachable, after this long without a heartbeat. */
const silentMsMax = 2_000
/** A heartbeat that is this late shows that the node or its database has a problem. */
const lateMs = 1_000
/** A node that has sent no heartbeat for this long is removed from the list of nodes. */
const nodeExpiryMs = 60_000

export interface RootSessionDependencies {
  readonly options: HomeOptions
  readonly identity: NodeIdentity
  /** `host` is the local address of the connection to the database. */
  readonly nodeInfo: (host: string) => Omit<NodeInfo, 'challenge' | 'repeats'>
  readonly isUrgent: () => boolean
  /** Called when the layout may have changed. If it rejects, it is called again after the next heartbeat. */
  readonly readLayout: () => Promise<void>
  readonly onHeartbeat: () => void
}

export class RootSession {
  readonly home: SharedHome
  readonly #dependencies: RootSessionDependencies
  #heartbeats: HeartbeatLoop | null = null
  /** The root's epoch at the time when the layout was last read. Null if the layout must be read again. */
  #layoutEpoch: number | null = null
  #isReadingLayout = false
  #respondedAt = performance.now()
  #recoveredAt = Number.NEGATIVE_INFINITY

  /** Joins the nodes of this database. Throws the errors of `shareHome`, 'node-name-taken' or 'node-version-differs'. */
  static async open(dependencies: RootSessionDependencies): Promise<RootSession> {
    const home = (await shareHome(dependencies.options, dependencies.identity)) as SharedHome
    const session = new RootSession(home, dependencies)
    const peerChallenge = new PeerChallenge()
    const nodeInfo = (): NodeInfo => ({ ...dependencies.nodeInfo(home.host), ...peerChallenge.nodeInfoFields })
    const onClusterState = (clusterState: ClusterState): void => session.#observe(clusterState)
    try {
      await home.join(nodeInfo())
      session.#heartbeats = await HeartbeatLoop.create({ home, peerChallenge, nodeInfo, onClusterState, isUrgent: dependencies.isUrgent })
    } catch (error) {
      await home.close()
      throw error
    }
    session.#respondedAt = performance.now()
    session.#heartbeats.start()
    return session
  }

  private constructor(home: SharedHome, dependencies: RootSessionDependencies) {
    this.home = home
    this.#dependencies = dependencies
  }

  get heartbeats(): HeartbeatLoop {
    return this.#heartbeats as HeartbeatLoop
  }

  #observe({ ownership, nodes }: ClusterState): void {
    const now = performance.now()
    if (now - this.#respondedAt > lateMs) {
      this.#recoveredAt = now
      // After a failover, the same epoch may stand for a different layout.
      this.#layoutEpoch = null
    }
    this.#respondedAt = now
    if (ownership !== null && ownership.epoch !== this.#layoutEpoch && !this.#isReadingLayout) detach(this.#readLayout(ownership.epoch))
    for (const node of nodes) if (this.#silentMs(node) > nodeExpiryMs) detach(this.home.removeNode(node).catch(() => undefined))
    this.#dependencies.onHeartbeat()
  }

  async #readLayout(epoch: number): Promise<void> {
    this.#layoutEpoch = epoch
    this.#isReadingLayout = true
    await this.#dependencies.readLayout().catch(() => (this.#layoutEpoch = null))
    this.#isReadingLayout = false
    this.#dependencies.onHeartbeat()
  }

  /** The time since the last heartbeat of this node does not count, because the other nodes may have been cut off too. */
  #silentMs({ name }: NodeRow): number {
    const { failureDetector, lastSuccessAt } = this.heartbeats
    return failureDetector.silentMs(name) - (performance.now() - lastSuccessAt)
  }

  /** The reason why this node cannot use the database, or null. */
  get problem(): string | null {
    const { lastError } = this.heartbeats
    if (performance.now() - this.#respondedAt <= silentMsMax) return null
    return lastError === null ? 'Its database does not respond.' : `Its database does not accept writes: ${errorMessage(lastError)}`
  }

  /** False during an outage, and for a while after it. The other nodes may not have noticed its beginning or its end yet. */
  get isSteady(): boolean {
    const now = performance.now()
    return now - this.#respondedAt <= lateMs && now - this.#recoveredAt > silentMsMax
  }

  get ownRow(): NodeRow | undefined {
    return this.heartbeats.clusterState.nodes.find(({ name }) => name === this.#dependencies.identity.name)
  }

  get #otherRows(): NodeRow[] {
    return this.heartbeats.clusterState.nodes.filter(({ name }) => name !== this.#dependencies.identity.name)
  }

  get others(): LiveNode[] {
    return this.#otherRows.flatMap((row) => {
      const { partitions, commands, queries } = row.about
      if (partitions === undefined || this.#silentMs(row) >= silentMsMax) return []
      // The node announces a drain only with its next heartbeat.
      const mode = row.draining && partitions.mode === 'ready' ? 'draining' : partitions.mode
      return [{ ...partitions, mode, name: row.name, commands, queries, isProven: this.heartbeats.peerChallenge.isProven(row) }]
    })
  }

  get mayHaveUndeliveredCommands(): boolean {
    return this.#otherRows.some((row) => row.about.sends || this.heartbeats.failureDetector.silentMs(row.name) > lateMs)
  }

  close(): Promise<void> {
    this.heartbeats.stop()
    return this.home.close()
  }
}
