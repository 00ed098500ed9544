/**
 * Handles commands that the owner does not define, and queries that this node does not define. During an upgrade,
 * another node may define them, and a 404 response is final for the caller. So a name is reported as unknown only if no
 * live node defines it, according to heartbeats that were read after the request arrived. A single node must also
 * check, because only home can confirm that no other node has joined.
 *
 * Callers choose these names, so there can be any number of them. All such requests share the reads from home, and none
 * is queued with the commands that wait for an owner.
 */
import { isName } from '../app/command.ts'
import type { NodeRow } from '../home/cluster-contract.ts'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { withAbort, withTimeout } from '../std/async/timeout.ts'
import type { HeartbeatLoop } from './heartbeat-loop.ts'

/** Further callers get a result from the previous read of the node list. */
const waitingMax = 1_000
/** Each read of the node list also writes a heartbeat. */
const refreshGapMs = 25
/** After this time, the previous list is used. */
const refreshMsMax = 1_000
/** The names of a node without a heartbeat for this long are ignored. */
const silentMsMax = 5_000

export interface RemoteNameLookupDependencies {
  readonly self: string
  readonly heartbeats: () => Pick<HeartbeatLoop, 'clusterState' | 'failureDetector' | 'probeHome'>
  readonly definesCommand: (command: string) => boolean
  readonly signal: AbortSignal
}

export class RemoteNameLookup {
  readonly #dependencies: RemoteNameLookupDependencies
  readonly #refreshes: Coalescer
  #waiting = 0
  #refreshedAt = Number.NEGATIVE_INFINITY

  constructor(dependencies: RemoteNameLookupDependencies) {
    this.#dependencies = dependencies
    this.#refreshes = new Coalescer(
      () => this.#refresh(),
      () => this.#waitForGap(),
    )
  }

  /**
   * Returns the owner's 404 error if no node defines the command. Otherwise returns a 'not-ready' error, because a node
   * that defines the command may become the owner later, or may already have applied this id.
   */
  async unknownCommandError(command: string, unknownError: HeadraceError): Promise<HeadraceError> {
    const isKnown = (): boolean =>
      this.#dependencies.definesCommand(command) || this.#otherNodes.some(({ about }) => about.commands.includes(command))
    if (!isKnown()) await this.#refreshFor(command)
    return isKnown() ? definedElsewhereError('command', command) : unknownError
  }

  /** Returns null if no node defines the query. Throws 'not-ready' if only a standby defines it. */
  async forwardQuery<Result>(query: string, queryOwner: () => Promise<Result>): Promise<Result | null> {
    const definesQuery = ({ about }: NodeRow): boolean => about.queries.includes(query)
    if (!this.#otherNodes.some(definesQuery)) await this.#refreshFor(query)
    const { clusterState } = this.#dependencies.heartbeats()
    const owner = this.#otherNodes.find(({ name }) => name === clusterState.ownership?.node)
    try {
      if (owner !== undefined && definesQuery(owner)) return await queryOwner()
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'query-unknown') throw error
    }
    if (this.#otherNodes.some(definesQuery)) throw definedElsewhereError('query', query)
    return null
  }

  get #otherNodes(): NodeRow[] {
    const { clusterState, failureDetector } = this.#dependencies.heartbeats()
    return clusterState.nodes.filter(({ name }) => name !== this.#dependencies.self && failureDetector.silentMs(name) < silentMsMax)
  }

  async #refreshFor(name: string): Promise<void> {
    if (!isName(name) || this.#waiting >= waitingMax) return
    this.#waiting += 1
    await this.#refreshes.run()
    this.#waiting -= 1
  }

  async #waitForGap(): Promise<void> {
    const leftMs = this.#refreshedAt + refreshGapMs - performance.now()
    if (leftMs > 0) await pause(leftMs, this.#dependencies.signal)
  }

  async #refresh(): Promise<void> {
    const { heartbeats, signal } = this.#dependencies
    this.#refreshedAt = performance.now()
    const until = this.#refreshedAt + refreshMsMax
    while (!signal.aborted && performance.now() < until) {
      if ((await withTimeout(withAbort(heartbeats().probeHome(), signal), until - performance.now())) !== false) return
      await pause(refreshGapMs, signal)
    }
  }
}

function definedElsewhereError(kind: 'command' | 'query', name: string): HeadraceError {
  return new HeadraceError('not-ready', `The ${kind} '${name}' is defined only on a node that is not the owner. Retry the request.`)
}
