/**
 * A queue in which tenants take turns, and so do keys. The items of one tenant and key always keep their order.
 *
 * The queue has two stages, and keys take turns in both:
 *
 *   each tenant's items ──one at a time──> the candidates of all tenants ──> out
 *
 * Every tenant has exactly one *candidate*, so a tenant with many keys gets no larger share than another tenant. Keys
 * take turns among the candidates too, so a key that many tenants want does not delay the other keys. The candidates
 * for one key keep their order of arrival.
 */
import { FifoSet } from '../../std/collections/fifo-set.ts'

export interface Flow {
  readonly tenant: string
  readonly key: string
}

interface Queued {
  readonly entry: Flow
}

export class FairQueue<Item extends Queued> {
  readonly #tenants = new Map<string, { candidate: Item; others: KeyTurns<Item> | null }>()
  readonly #candidates = new KeyTurns<Item>()
  #size = 0

  add(item: Item): void {
    this.#size += 1
    const tenant = this.#tenants.get(item.entry.tenant)
    if (tenant === undefined) {
      this.#tenants.set(item.entry.tenant, { candidate: item, others: null })
      this.#candidates.add(item)
    } else {
      tenant.others ??= new KeyTurns()
      tenant.others.add(item)
    }
  }

  /** Returns the item whose turn it is, and passes the turn on. The caller must delete the item. */
  nextTurn(): Item | undefined {
    return this.#candidates.nextTurn()
  }

  /** The item must be in the queue. */
  delete(item: Item): void {
    this.#size -= 1
    const tenant = this.#tenants.get(item.entry.tenant)
    if (tenant?.candidate !== item) return tenant?.others?.delete(item)
    this.#candidates.delete(item)
    const next = tenant.others?.nextTurn()
    if (next === undefined) return void this.#tenants.delete(item.entry.tenant)
    tenant.others?.delete(next)
    tenant.candidate = next
    this.#candidates.add(next)
  }

  /** Estimates how many of the queued items would leave before a new item of this tenant and key. */
  countAhead({ tenant, key }: Flow): number {
    const own = this.#tenants.get(tenant)
    const candidates = this.#candidates
    if (own === undefined) return candidates.countAhead(key)
    const turns = 1 + (own.others?.countAhead(key) ?? 0)
    return Math.min(this.#size, candidates.countAhead(own.candidate.entry.key) + turns * candidates.countAhead(key))
  }
}

/** One queue for each key, served round-robin. */
class KeyTurns<Item extends Queued> {
  readonly #byKey = new Map<string, FifoSet<Item>>()
  readonly #turns = new FifoSet<FifoSet<Item>>()
  #size = 0

  add(item: Item): void {
    let items = this.#byKey.get(item.entry.key)
    if (items === undefined) {
      items = new FifoSet()
      this.#byKey.set(item.entry.key, items)
      this.#turns.add(items)
    }
    items.add(item)
    this.#size += 1
  }

  nextTurn(): Item | undefined {
    const items = this.#turns.first
    if (items !== undefined && items.size > 1 && this.#turns.size > 1) {
      this.#turns.delete(items)
      this.#turns.add(items)
    }
    return items?.first
  }

  delete(item: Item): void {
    const items = this.#byKey.get(item.entry.key) as FifoSet<Item>
    items.delete(item)
    this.#size -= 1
    if (items.size > 0) return
    this.#byKey.delete(item.entry.key)
    this.#turns.delete(items)
  }

  /** Each round serves at most one item of every key. */
  countAhead(key: string): number {
    const rounds = (this.#byKey.get(key)?.size ?? 0) + 1
    return Math.min(this.#size, rounds * this.#byKey.size)
  }
}
