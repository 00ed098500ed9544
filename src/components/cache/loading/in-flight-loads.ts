/**
 * The in-flight loads of a namespace, by key. Each load is a `Flight` (see `flight.ts`).
 *
 * At most two loads of a key run concurrently, even if the key is invalidated continuously. A third load is queued, and
 * starts when one of the two has finished. So no caller waits longer than the duration of two loads.
 */
import { Flight, type FlightDependencies } from './flight.ts'
import { allKeysTag } from '../invalidation/tags.ts'

const flightsPerKeyMax = 2

interface KeyFlights {
  readonly loading: Flight[]
  waiting: { readonly flight: Flight; readonly start: () => void } | null
}

export class InFlightLoads {
  readonly #keys = new Map<string, KeyFlights>()
  readonly #pendingSets = new Set<Flight>()

  /**
   * Returns a load that a new caller may join, or null. If `trusted` is false, any invalidation may have been missed,
   * so the caller may join only a load that has not started yet.
   */
  joinable(key: string, minVersion: number, trusted: boolean): Flight | null {
    const flights = this.#keys.get(key)
    if (flights === undefined) return null
    const open = trusted ? flights.loading.find((flight) => flight.takes(minVersion)) : undefined
    if (open !== undefined) return open
    if (flights.waiting === null) return null
    if (!trusted) flights.waiting.flight.stale = null
    // The queued load has not started, so its minimum version can still be raised.
    flights.waiting.flight.minVersion = Math.max(flights.waiting.flight.minVersion, minVersion)
    return flights.waiting.flight
  }

  has(key: string): boolean {
    return this.#keys.has(key)
  }

  /** Returns true if the key has a running load whose result can still be stored, or a queued load. */
  underWay(key: string): boolean {
    const flights = this.#keys.get(key)
    return flights !== undefined && (flights.waiting !== null || flights.loading.some((flight) => flight.takes(0)))
  }

  /**
   * Returns false if the load was queued. Call this only if the key has no queued load, that is, after `joinable`
   * returned null or `underWay` returned false.
   */
  start(flight: Flight, start: () => void): boolean {
    const flights = this.#keys.getOrInsertComputed(flight.key, () => ({ loading: [], waiting: null }))
    if (flights.loading.length >= flightsPerKeyMax) {
      flights.waiting = { flight, start }
      return false
    }
    flights.loading.push(flight)
    start()
    return true
  }

  /** Registers a `set` as a load that no caller can join, to record the invalidations that arrive during the `set`. */
  watch(key: string, tags: readonly string[], core: FlightDependencies): Flight {
    const flight = new Flight(key, 0, core)
    flight.open = false
    flight.tags = tags
    this.#pendingSets.add(flight)
    const flights = this.#keys.get(key)
    if (flights === undefined) this.#keys.set(key, { loading: [flight], waiting: null })
    else flights.loading.push(flight)
    return flight
  }

  ended(flight: Flight): void {
    this.#pendingSets.delete(flight)
    const flights = this.#keys.get(flight.key)
    if (flights === undefined) return
    const index = flights.loading.indexOf(flight)
    if (index >= 0) flights.loading.splice(index, 1)
    const next = flights.waiting
    if (next !== null) {
      // Count only real loads toward the limit, so that the end of a `set` does not make room for the queued load.
      if (flights.loading.filter((each) => !this.#pendingSets.has(each)).length >= flightsPerKeyMax) return
      flights.waiting = null
      flights.loading.push(next.flight)
      next.start()
    } else if (flights.loading.length === 0) {
      this.#keys.delete(flight.key)
    }
  }

  raise(key: string, version: number): void {
    const flights = this.#keys.get(key)
    if (flights === undefined) return
    // Discard the queued load's stale value if it is below the new floor. The value is still marked as meeting the
    // floor, so it would mislead callers that join later.
    const next = flights.waiting?.flight
    if (next?.stale?.belowSince === 0 && next.stale.version < version) next.stale = null
    for (const flight of flights.loading) {
      flight.open = false
      flight.raisedTo = Math.max(flight.raisedTo, version)
    }
  }

  cut(key: string): void {
    const flights = this.#keys.get(key)
    if (flights === undefined) return
    if (flights.waiting !== null) flights.waiting.flight.stale = null
    for (const flight of flights.loading) {
      flight.open = false
      flight.cut = true
    }
  }

  /** Marks each pending `set` that has this tag as outdated, because its value is from before the tag's invalidation. */
  overtake(tag: string): void {
    for (const flight of this.#pendingSets) {
      if (tag === allKeysTag || flight.tags.includes(tag)) flight.overtaken = true
    }
  }

  /** Prevents all running loads from storing their results, because any invalidation may have been missed. */
  cutAll(): void {
    for (const key of this.#keys.keys()) this.cut(key)
  }

  close(error: unknown): void {
    for (const { loading, waiting } of this.#keys.values()) {
      for (const flight of waiting === null ? loading : [...loading, waiting.flight]) {
        flight.cut = true
        flight.reject(error)
        flight.abort(error)
      }
    }
    this.#keys.clear()
  }
}
