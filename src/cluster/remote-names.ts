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
import { Rounds } from '../std/async/coalescer.ts'
import { unless, within } from '../std/async/timeout.ts'
import type { Beats } from './heartbeat-loop.ts'

/** Callers that wait for a look. Past it, the last look answers. */
const waitingMax = 1_000
/** From the start of one look to the next, in milliseconds: each writes a sign of life. */
const gapMs = 25
/** Longest wait for home, in milliseconds. Past it, the last look answers. */
const lookMsMax = 1_000
/** The names of a node count until it has given no sign for so long, in milliseconds. */
const silentMsMax = 5_000

export interface OtherNamesParts {
  /** The name of this node. */
  readonly self: string
  readonly beats: () => Pick<Beats, 'census' | 'signs' | 'answers'>
  /** Whether the app of this node has a command. */
  readonly has: (command: string) => boolean
  /** Aborts when this node stops. */
  readonly signal: AbortSignal
}

export class OtherNames {
  readonly #parts: OtherNamesParts
  readonly #looks: Rounds
  #waiting = 0
  #lookedAt = Number.NEGATIVE_INFINITY

  constructor(parts: OtherNamesParts) {
    this.#parts = parts
    this.#looks = new Rounds(
      () => this.#look(),
      () => this.#gap(),
    )
  }

  /** The 404 of the owner when no node has the command, else 'not-ready': such a node may own home later, or have applied the id. */
  async refusal(command: string, unknown: HeadraceError): Promise<HeadraceError> {
    const isKnown = (): boolean => this.#parts.has(command) || this.#others.some(({ about }) => about.commands.includes(command))
    if (!isKnown()) await this.#lookFor(command)
    return isKnown() ? elsewhere('command', command) : unknown
  }

  /** The answer of the owner to a query; null when no node has the query. Throws 'not-ready' when only a standby has it. */
  async answer(query: string, askOwner: () => Promise<string>): Promise<string | null> {
    const has = ({ about }: NodeRow): boolean => about.queries?.includes(query) === true
    if (!this.#others.some(has)) await this.#lookFor(query)
    const { census } = this.#parts.beats()
    const owner = this.#others.find(({ name }) => name === census.ownership?.node)
    try {
      if (owner !== undefined && (has(owner) || owner.about.queries === undefined)) return await askOwner()
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'query-unknown') throw error
    }
    if (this.#others.some(has)) throw elsewhere('query', query)
    return null
  }

  get #others(): NodeRow[] {
    const { census, signs } = this.#parts.beats()
    return census.nodes.filter(({ name }) => name !== this.#parts.self && signs.silentMs(name) < silentMsMax)
  }

  async #lookFor(name: string): Promise<void> {
    if (!isName(name) || this.#waiting >= waitingMax) return
    this.#waiting += 1
    await this.#looks.next()
    this.#waiting -= 1
  }

  async #gap(): Promise<void> {
    const leftMs = this.#lookedAt + gapMs - performance.now()
    if (leftMs > 0) await pause(leftMs, this.#parts.signal)
  }

  async #look(): Promise<void> {
    const { beats, signal } = this.#parts
    this.#lookedAt = performance.now()
    const until = this.#lookedAt + lookMsMax
    while (!signal.aborted && performance.now() < until) {
      if ((await within(unless(beats().answers(), signal), until - performance.now())) !== false) return
      await pause(gapMs, signal)
    }
  }
}

function elsewhere(kind: 'command' | 'query', name: string): HeadraceError {
  return new HeadraceError('not-ready', `The ${kind} '${name}' is defined only on a node that is not the owner. Retry the request.`)
}
