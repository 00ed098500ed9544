/**
 * What each store has said of a namespace: its serializer, and its era.
 *
 * A value is good only in the *era* in which its load began. The era of a
 * namespace is a name that each store keeps; `clear()` changes it. This process
 * knows it as long as the bus is in touch, and asks again from time to time.
 */
import { detach } from '../../std/async/detach.ts'
import { tell } from '../../std/diagnostics.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Core } from '../shared-state.ts'
import type { Local } from '../local-state.ts'
import { everyTag } from '../invalidation/tags.ts'
import type { Serializer } from './codec.ts'
import { newToken } from './record.ts'
import type { SafeStore } from './circuit-breaker.ts'

/** What one store has said of the namespace. */
interface Standing {
  readonly era: string
  /** Names the serializer and the era: what does not begin with it is not read. */
  readonly format: string
  readonly askedAt: number
  /** How often L1 had been emptied by then. */
  readonly flushes: number
}

/** How long an era is taken as known while the bus is in touch: asking keeps the store from dropping it. */
const eraKnownMs = 60_000

export class Standings {
  readonly #core: Core
  readonly #local: Local
  readonly #serializer: Serializer
  readonly #standings = new Map<SafeStore, Standing>()
  readonly #asking = new Map<SafeStore, { readonly flushes: number; readonly answer: Promise<boolean> }>()
  /** Set when another app uses the namespace with another serializer; the store is left out then. */
  refused: HeadraceError | null = null

  constructor(core: Core, local: Local, serializer: Serializer) {
    this.#core = core
    this.#local = local
    this.#serializer = serializer
  }

  /** Makes sure that the namespace is written with this serializer only, on all stores. False while one is out, or when it is not so. */
  async claim(stores: readonly SafeStore[]): Promise<boolean> {
    const answers = await Promise.all(stores.map(async (store) => this.stands(store)))
    return answers.every(Boolean)
  }

  /** Whether the namespace is ours on this store, and its era is known. Never rejects. */
  stands(store: SafeStore): true | Promise<boolean> {
    const known = this.#standings.get(store)
    // A `clear()` may have been acknowledged at any moment, also since a question that is on its way.
    if (!this.#core.trusted()) return this.#ask(store, known)
    if (known !== undefined && this.#isRecent(known, 1)) {
      // Asked in time, so that no hit has to wait for the answer.
      if (!this.#isRecent(known, 0.5)) detach(this.#askOnce(store, known))
      return true
    }
    return this.#askOnce(store, known)
  }

  /** A question from before L1 was emptied is not joined: its answer may be the era that `clear()` has ended. */
  #askOnce(store: SafeStore, known: Standing | undefined): Promise<boolean> {
    const { flushes } = this.#local
    const asking = this.#asking.get(store)
    if (asking?.flushes === flushes) return asking.answer
    const answer = this.#ask(store, known).finally(() => {
      if (this.#asking.get(store)?.flushes === flushes) this.#asking.delete(store)
    })
    this.#asking.set(store, { flushes, answer })
    return answer
  }

  /** Whether no `clear()` can have been missed since, but for so many periods. */
  #isRecent({ askedAt, flushes }: Standing, periods: number): boolean {
    const knownMs = this.#core.busInTouch() ? eraKnownMs : this.#core.limits.l1TtlMsWithoutBus
    return flushes === this.#local.flushes && this.#core.now() - askedAt < knownMs * periods
  }

  async #ask(store: SafeStore, known: Standing | undefined): Promise<boolean> {
    const { namespace, flushes } = this.#local
    const askedAt = this.#core.now()
    const mine = this.#serializer.id
    // A store that has dropped the era gets it back from whoever knew it a moment ago: its values are good.
    const proposed = known !== undefined && this.#isRecent(known, 2) ? known.era : newToken()
    const found = await store.call((driver) =>
      Promise.all([driver.claim(namespace, mine), driver.mark(`${namespace}:${everyTag}`, proposed)]),
    )
    if (found === null) return false
    const [serializer, { stamp: era }] = found
    if (serializer === mine) {
      const last = this.#standings.get(store)
      if (last === undefined || (flushes >= last.flushes && askedAt >= last.askedAt))
        this.#standings.set(store, { era, format: `${mine} ${era}`, askedAt, flushes })
      return true
    }
    this.refused ??= new HeadraceError(
      'cache-namespace-taken',
      `The cache namespace '${namespace}' is in use with the serializer '${serializer}', but this app has '${mine}'. Use another namespace or the same serializer. Until then, the reads of this app bypass the shared store.`,
    )
    const { message } = this.refused
    tell('headrace:notice', () => ({ app: this.#core.name, level: 'error', message }))
    return false
  }

  /** Before a store has answered nothing can be read from it, and what is written is never read. */
  formatOf(store: SafeStore): string {
    return this.#standings.get(store)?.format ?? this.#serializer.id
  }
}
