/**
 * Commands and queries that the app of this node does not have. While versions
 * change, another node may have them, and a 404 is final for its caller. So a name
 * is denied only by signs of life that were read after it came.
 *
 * Callers choose these names. However many come, they share the looks at home, and
 * none of them is held with the commands that wait for an owner.
 */
import { isName } from '../app/command.ts'
import type { NodeRow } from '../home/nodes-contract.ts'
import type { Caller } from '../link/contract.ts'
import { pause } from '../std/backoff.ts'
import { detach } from '../std/detach.ts'
import { HeadraceError } from '../std/errors.ts'
import { Rounds } from '../std/rounds.ts'
import type { Beats } from './beats.ts'

/** Callers that wait for a look. Past it, the last look answers. */
const waitingMax = 1_000
/** Between two looks, in milliseconds. */
const gatherMs = 50
/** Longest wait for home, and the pause while it lasts, in milliseconds. Past it, the last look answers. */
const lookMsMax = 1_000
const lookPauseMs = 10
/** The queries of a node count until it has given no sign for so long, in milliseconds. */
const silentMsMax = 5_000

export interface OtherNamesParts {
  /** The name of this node. */
  readonly self: string
  readonly beats: () => Pick<Beats, 'census' | 'signs' | 'look'>
  /** Whether home goes to a node that knows a command, or has just gone there. */
  readonly isComing: (command: string) => boolean
  /** Aborts when this node stops. */
  readonly signal: AbortSignal
}

export class OtherNames {
  readonly #parts: OtherNamesParts
  readonly #looks: Rounds
  #waiting = 0

  constructor(parts: OtherNamesParts) {
    this.#parts = parts
    this.#looks = new Rounds(
      () => this.#look(),
      () => pause(gatherMs, parts.signal),
    )
  }

  /** Whether a command that the owner did not know will be known, by what the nodes say now. */
  async isComing(command: string): Promise<boolean> {
    await this.#lookFor(command)
    return this.#parts.isComing(command)
  }

  /** The same caller, who is told to send its command again where the 404 of the owner came too early. Later commands have passed it by then. */
  careful(command: string, caller: Caller): Caller {
    const refuse = async (error: HeadraceError): Promise<void> =>
      caller.refused((await this.isComing(command)) ? elsewhere('command', command) : error)
    return {
      sent: caller.sent,
      settled: (outcome) => caller.settled(outcome),
      kept: () => caller.kept(),
      refused: (error) => (error.code === 'command-unknown' ? detach(refuse(error)) : caller.refused(error)),
    }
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

  async #look(): Promise<void> {
    const { signal } = this.#parts
    const beats = this.#parts.beats()
    const until = performance.now() + lookMsMax
    // The first answer may be to a question from before.
    for (let answers = 0; answers < 2; answers++) {
      const { census } = beats
      beats.look()
      while (beats.census === census && !signal.aborted && performance.now() < until) await pause(lookPauseMs, signal)
    }
  }
}

function elsewhere(kind: 'command' | 'query', name: string): HeadraceError {
  return new HeadraceError('not-ready', `Only a node with another version of the app has the ${kind} '${name}'. Send it again.`)
}
