/**
 * The membership of a node whose partitions are in PostgreSQL. The node writes its announcement into the root of every
 * database of the app, with the heartbeats that any node on a shared home uses. So it needs one connection for each
 * database, however many partitions it stands by for, and no single shard is needed to find the other nodes.
 */
import { createHmac } from 'node:crypto'
import { publicQueryNamesOf } from '../app/query-access.ts'
import { publicNamesOf } from '../app/command.ts'
import { shardsOf } from '../app/partitioning.ts'
import { defaultLinkHost } from '../cluster/link-host.ts'
import { detectClusterProblems, type NodeUrls, listNodes, urlsOf } from '../cluster/node-status.ts'
import type { OpenAppOptions } from '../cluster/open-app.ts'
import type { ParticipantHandle } from '../databases/participant-contract.ts'
import type { NodeInfo, ObservedBatch } from '../home/cluster-contract.ts'
import type { HomeOptions } from '../home/contract.ts'
import { homeServerOf } from '../home/file-locations.ts'
import type { Partition, ServerLayout } from '../home/partition-contract.ts'
import type { DeclaredLayout } from '../home/partition-layout.ts'
import { checkRoot, completeLayout, indexesOf, partitionOf, type Root, readRoot, schemaOf } from '../home/postgres/partition-layout.ts'
import { settleLayout, withoutUnusable } from '../home/postgres/settle-layout.ts'
import type { NodeAddress, NodeStatus } from '../link/contract.ts'
import type { ClusterHealthMetrics } from '../link/health-contract.ts'
import type { DetectedProblem } from '../operate/doctor/problem-log.ts'
import { homeOptions } from '../owner/open.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { retry } from '../std/async/retry.ts'
import { withTimeout } from '../std/async/timeout.ts'
import { notify } from '../std/diagnostics.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import type { LiveNode, Member, Membership } from './contract.ts'
import { RootSession } from './root-session.ts'

const joinRetryMs = 1_000
const connectionCountMsMax = 400

export class ServerMembership implements Membership {
  readonly #options: OpenAppOptions
  readonly #homeOptions: HomeOptions
  readonly #declared: DeclaredLayout
  readonly #member: Member
  readonly #name: string
  readonly #handles: readonly ParticipantHandle[]
  /** By shard. A shard that the node has not joined yet has the reason for that in `#joinErrors`. */
  readonly #sessions = new Map<number, RootSession>()
  readonly #joinErrors = new Map<number, string>()
  readonly #roots: Root[] = []
  readonly #lifetime = new Lifetime(() => new HeadraceError('stopping'))
  #layout: ServerLayout | null = null
  #joined = 0
  httpAddress: NodeAddress | null = null
  #seenBatches: ReadonlyMap<string, ObservedBatch> = new Map()

  constructor(options: OpenAppOptions, name: string, declared: DeclaredLayout, member: Member) {
    this.#options = options
    this.#homeOptions = { ...homeOptions(options), queue: null, isRoot: true }
    this.#declared = declared
    this.#member = member
    this.#name = name
    this.#handles = shardsOf(options.definition.databases) ?? [homeServerOf(options.definition) as ParticipantHandle]
  }

  /** Creates or checks the layout, and joins the databases that respond. The other shards are joined in the background. */
  async open(): Promise<void> {
    const roots = await settleLayout(this.#handles, this.#declared, this.#homeOptions)
    this.#roots.push(...roots)
    for (const { layout } of roots) this.#adopt(layout as ServerLayout)
    await withoutUnusable(roots.map((root) => this.#join(root, this.#handles.length === 1)))
    for (const shard of this.#handles.keys()) if (!this.#sessions.has(shard)) detach(this.#lifetime.track(this.#joinLater(shard)))
  }

  async #join({ handle, shard = 0 }: Root, mayWait: boolean): Promise<void> {
    const { nodeIdentity, definition } = this.#options
    const waiting = mayWait ? {} : { databaseWaitMs: 0, stopping: this.#lifetime.signal }
    const session = await RootSession.open({
      options: { ...this.#homeOptions, ...waiting, databases: [handle], home: handle.name },
      identity: { ...nodeIdentity, name: this.#name },
      nodeInfo: (host) => this.#nodeInfo(definition.options.linkHost ?? defaultLinkHost(host, this.httpAddress)),
      isUrgent: () => this.#member.isMoving(),
      readLayout: async () => {
        const { layout } = await readRoot(handle, this.#handles.length === 1 ? undefined : shard, definition.name)
        if (layout === 'unpartitioned') this.#options.onLayoutChange?.()
        else if (layout !== null) this.#adopt(layout)
      },
      onHeartbeat: () => this.#member.onChange(),
    })
    if (this.#lifetime.isClosed) return session.close()
    this.#sessions.set(shard, session)
    this.#joined ||= session.ownRow?.joined ?? 0
  }

  async #joinLater(shard: number): Promise<void> {
    const { name: app } = this.#options.definition
    const attempt = async (): Promise<void> => {
      const root = await this.#lifetime.untilClosed(readRoot(this.#handles[shard] as ParticipantHandle, shard, app))
      checkRoot(root, this.#declared, [root, ...this.#roots.filter((each) => each.shard !== shard)])
      this.#adopt(await completeLayout(root, this.#declared, this.#homeOptions))
      await this.#join(root, false)
    }
    const shouldRetry = (error: unknown): boolean => {
      const message = `Partition ${shard} is unavailable on this node: ${errorMessage(error)}`
      if (!this.#joinErrors.has(shard) && !this.#lifetime.isClosed) notify(app, 'warn', message)
      this.#joinErrors.set(shard, message)
      return true
    }
    await retry(attempt, { shouldRetry, signal: this.#lifetime.signal, baseMs: joinRetryMs, maxMs: joinRetryMs }).catch(() => undefined)
  }

  /**
   * The database decides, also if a failover has taken it back to an earlier generation. The rules are merged, because a
   * shard that was unavailable may lack the latest ones.
   */
  #adopt(layout: ServerLayout): void {
    this.#layout = { ...layout, rules: { ...this.#layout?.rules, ...layout.rules } }
  }

  #nodeInfo(host: string): Omit<NodeInfo, 'challenge' | 'repeats'> {
    const { definition, version } = this.#options
    const urls: NodeUrls = this.httpAddress === null ? { url: null } : urlsOf(this.httpAddress, host)
    const names = { commands: publicNamesOf(definition.commands), queries: publicQueryNamesOf(definition.queries) }
    const partitions = this.#member.announcement()
    // The root has no owner, so this node accepts no connections and is not eligible.
    return { host, port: 0, ...urls, version, ...names, seen: 0, fit: false, sends: this.#member.hasUnreadCalls(), partitions }
  }

  get layout(): ServerLayout {
    return this.#layout as ServerLayout
  }

  get #reachable(): RootSession[] {
    return [...this.#sessions].flatMap(([, session]) => (session.problem === null ? [session] : []))
  }

  #shardOf(index: number): number {
    return this.#handles.length === 1 ? 0 : index
  }

  get self(): Membership['self'] {
    const unreachable = Array.from({ length: this.layout.count }, (_, index) => index).filter((index) => this.problemOf(index) !== null)
    // A shard that was unavailable when the node was drained has no record of that.
    const isDraining = [...this.#sessions.values()].some(({ ownRow }) => ownRow?.draining === true)
    return { joined: this.#joined, unreachable, isDraining }
  }

  get others(): LiveNode[] {
    const latest = new Map<string, LiveNode>()
    for (const node of this.#reachable.flatMap(({ others }) => others)) {
      const known = latest.get(node.name)
      const newer = known === undefined || node.sequence > known.sequence ? node : known
      latest.set(node.name, known?.life === node.life ? { ...newer, isProven: known.isProven || node.isProven } : newer)
    }
    return [...latest.values()]
  }

  get mayHaveUndeliveredCommands(): boolean {
    return this.#reachable.some(({ mayHaveUndeliveredCommands }) => mayHaveUndeliveredCommands)
  }

  partition(index: number): Partition {
    return partitionOf(this.layout, index)
  }

  keyOf(life: string): string {
    return createHmac('sha256', this.layout.secret).update(life).digest('base64url')
  }

  announce(): void {
    for (const { heartbeats } of this.#sessions.values()) heartbeats.trigger()
  }

  problemOf(index: number): string | null {
    const session = this.#sessions.get(this.#shardOf(index))
    return session === undefined ? (this.#joinErrors.get(index) ?? 'The node has not joined its database yet.') : session.problem
  }

  isSteady(index: number): boolean {
    return this.#sessions.get(this.#shardOf(index))?.isSteady === true
  }

  /** Returns a session whose database responds, if there is one. */
  get #anySession(): RootSession {
    return this.#reachable[0] ?? ([...this.#sessions.values()][0] as RootSession)
  }

  nodes(): Promise<NodeStatus[]> {
    return listNodes(this.#anySession.heartbeats, this.#lifetime)
  }

  detectProblems(): DetectedProblem[] {
    return detectClusterProblems(this.#anySession.heartbeats)
  }

  async drain(node: string, draining: boolean): Promise<void> {
    const { mode } = this.#member.announcement()
    const nodes = [{ name: this.#name, mode }, ...this.others]
    if (draining && !nodes.some(({ name, mode }) => name !== node && mode === 'ready')) throw new HeadraceError('node-alone')
    const [shard] = [...this.self.unreachable, ...(this.others.find(({ name }) => name === node)?.unreachable ?? [])]
    if (!draining && shard !== undefined && this.#handles.length > 1) {
      const message = `Shard ${shard} is unavailable, and a drain must be ended in every shard. Try again later, or restart the node '${node}'.`
      throw new HeadraceError('engine-unavailable', message)
    }
    const found = await Promise.all([...new Set([this.#anySession, ...this.#reachable])].map(({ home }) => home.drain(node, draining)))
    if (!found.includes(true)) throw new HeadraceError('node-unknown', `There is no node '${node}'. List the nodes: headrace nodes.`)
    this.announce()
  }

  async reached(...address: NodeAddress): Promise<void> {
    this.httpAddress = address
    this.announce()
  }

  async healthMetrics(): Promise<ClusterHealthMetrics> {
    const { home, heartbeats } = this.#anySession
    const connectionsLeft = await withTimeout(home.connectionsLeft(), connectionCountMsMax, () => null).catch(() => null)
    const homeSilentMs = performance.now() - heartbeats.lastSuccessAt
    return { name: this.#name, homeSilentMs, connectionsLeft, nodes: heartbeats.missingNodes.read() }
  }

  /** The caller must have applied the result of one call before it makes the next call. */
  async invalidatedKeys(): Promise<readonly string[] | null> {
    const { layout } = this
    const schemas = indexesOf(layout).map((index) => schemaOf(layout, index))
    const since = new Map(schemas.map((schema) => [schema, this.#seenBatches.get(schema) ?? null]))
    const results = await this.#anySession.home.invalidatedInPartitions(since)
    this.#seenBatches = new Map(results.map(({ seen }, index) => [schemas[index] as string, seen]))
    return results.some(({ keys }) => keys === null) ? null : results.flatMap(({ keys }) => keys ?? [])
  }

  get timeoutCount(): number {
    return this.#anySession.home.timeoutCount
  }

  close(): Promise<void> {
    return this.#lifetime.close(() => Promise.all([...this.#sessions.values()].map((session) => session.close())))
  }
}
