/**
 * Assigns each key to one of several stores by rendezvous hashing ("highest random weight", Thaler and Ravishankar,
 * 1998). Removing a store moves only the keys of that store, and spreads them evenly over the remaining stores.
 *
 * The keys of an unavailable store are not reassigned. They are loaded from the database until the store is back.
 * Reassigning a key would leave two stores with different version floors for that key.
 */
import { hash32 } from '../../../std/hash.ts'

export class RendezvousHash<Store> {
  readonly #stores: readonly { readonly store: Store; readonly seed: number }[]

  constructor(stores: readonly Store[], nameOf: (store: Store) => string) {
    this.#stores = stores.map((store) => ({ store, seed: hash32(nameOf(store)) }))
  }

  get all(): Store[] {
    return this.#stores.map(({ store }) => store)
  }

  storeFor(key: string): Store {
    const [first, ...others] = this.#stores
    if (first === undefined) throw new RangeError('A ring needs a store')
    if (others.length === 0) return first.store
    const keyHash = hash32(key)
    let best = first
    let bestWeight = mix(keyHash, first.seed)
    for (const candidate of others) {
      const weight = mix(keyHash, candidate.seed)
      if (weight <= bestWeight) continue
      best = candidate
      bestWeight = weight
    }
    return best.store
  }
}

/** Combines the two hashes with the finalizer of MurmurHash3. */
function mix(key: number, seed: number): number {
  let state = Math.imul(key ^ seed, 0x9e3779b1) ^ Math.imul(seed, 0x85ebca6b)
  state = Math.imul(state ^ (state >>> 16), 0x85ebca6b)
  state = Math.imul(state ^ (state >>> 13), 0xc2b2ae35)
  return (state ^ (state >>> 16)) >>> 0
}
