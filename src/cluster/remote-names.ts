/**
 * Commands that the owner does not have, and queries that this node does not have.
 * While versions change, another node may have them, and a 404 is final for its caller.
 * So a name is denied only when no living node has it, by signs of life that were read
 * after it came. A lone node must look too: only home tells that it is still alone.
 *
 * Callers choose these names. However many come, they share the looks at home, and
 * none of them is held with the commands that wait for an owner.
 */
import { isName } from '../app/command.ts'
import type { NodeRow } from '../home/cluster-contract.ts'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Coalescer } from '../std/async/coalescer.ts'
import { withAbort, withTimeout } from '../std/async/timeout.ts'
import type { HeartbeatLoop } from './heartbeat-loop.ts'

/** Callers that wait for a look. Past it, the last look answers. */
const waitingMax = 1_000
/** From the start of one look to the next, in milliseconds: each writes a sign of life. */
const refreshGapMs = 25
/** Longest wait for home, in milliseconds. Past it, the last look answers. */
const refreshMsMax = 1_000
/** The names of a node count until it has given no sign for so long, in milliseconds. */
const silentMsMax = 5_000

export interface RemoteNamesDependencies {
  /** The name of this node. */
  readonly self: string
  readonly heartbeats: () => Pick<HeartbeatLoop, 'clusterState' | 'failureDetector' | 'probeHome'>
  /** Whether the app of this node has a command. */
  readonly definesCommand: (command: string) => boolean
  /** Aborts when this node stops. */
  readonly signal: AbortSignal
}

export class RemoteNames {
  readonly #dependencies: RemoteNamesDependencies
  readonly #refreshes: Coalescer
  #waiting = 0
  #refreshedAt = Number.NEGATIVE_INFINITY

  constructor(dependencies: RemoteNamesDependencies) {
    this.#dependencies = dependencies
    this.#refreshes = new Coalescer(
      () => this.#refresh(),
      () => this.#waitForGap(),
    )
  }

  /** The 404 of the owner when no node has the command, else 'not-ready': such a node may own home later, or have applied the id. */
  async unknownCommandError(command: string, unknownError: HeadraceError): Promise<HeadraceError> {
    const isKnown = (): boolean =>
      this.#dependencies.definesCommand(command) || this.#otherNodes.some(({ about }) => about.commands.includes(command))
    if (!isKnown()) await this.#refreshFor(command)
    return isKnown() ? definedElsewhereError('command', command) : unknownError
  }

  /** The answer of the owner to a query; null when no node has the query. Throws 'not-ready' when only a standby has it. */
  async forwardQuery(query: string, queryOwner: () => Promise<string>): Promise<string | null> {
    const definesQuery = ({ about }: NodeRow): boolean => about.queries?.includes(query) === true
    if (!this.#otherNodes.some(definesQuery)) await this.#refreshFor(query)
    const { clusterState } = this.#dependencies.heartbeats()
    const owner = this.#otherNodes.find(({ name }) => name === clusterState.ownership?.node)
    try {
      if (owner !== undefined && (definesQuery(owner) || owner.about.queries === undefined)) return await queryOwner()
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
