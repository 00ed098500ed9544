/**
 * The loads of a namespace that are under way (`single-flight.ts`), by key.
 *
 * At most two flights of a key load at once; a third begins when one of them has
 * ended. So a key that is written all the time is loaded at most twice at once,
 * and nobody waits longer than two loads.
 */
import { Flight, type FlightDependencies } from './single-flight.ts'
import { allKeysTag } from '../invalidation/tags.ts'

const flightsPerKeyMax = 2

interface KeyFlights {
  readonly loading: Flight[]
  waiting: { readonly flight: Flight; readonly start: () => void } | null
}

export class InFlightLoads {
  readonly #keys = new Map<string, KeyFlights>()
  readonly #pendingSets = new Set<Flight>()

  /** The flight that a waiter may join, or null. Unless `trusted`, anything may have fallen unheard: only one that has not begun will do. */
  findJoinable(key: string, minVersion: number, trusted: boolean): Flight | null {
    const flights = this.#keys.get(key)
    if (flights === undefined) return null
    const open = trusted ? flights.loading.find((flight) => flight.takes(minVersion)) : undefined
    if (open !== undefined) return open
    if (flights.waiting === null) return null
    if (!trusted) flights.waiting.flight.stale = null
    // The flight has not begun, so it can still aim at what this caller needs.
    flights.waiting.flight.minVersion = Math.max(flights.waiting.flight.minVersion, minVersion)
    return flights.waiting.flight
  }

  /** Whether a load is under way whose result can still be stored, or one waits to begin. */
  isLoading(key: string): boolean {
    const flights = this.#keys.get(key)
    return flights !== undefined && (flights.waiting !== null || flights.loading.some((flight) => flight.takes(0)))
  }

  /** Starts the flight, now (true) or when there is room. Only while none waits: after `findJoinable` has answered null, or `isLoading` false. */
  start(flight: Flight, start: () => void): boolean {
    let flights = this.#keys.get(flight.key)
    if (flights === undefined) {
      flights = { loading: [], waiting: null }
      this.#keys.set(flight.key, flights)
    }
    if (flights.loading.length >= flightsPerKeyMax) {
      flights.waiting = { flight, start }
      return false
    }
    flights.loading.push(flight)
    start()
    return true
  }

  /** The flight of a `set`, which nobody joins: it is only told what falls meanwhile. */
  trackSet(key: string, tags: readonly string[], core: FlightDependencies): Flight {
    const flight = new Flight(key, 0, core)
    flight.open = false
    flight.tags = tags
    this.#pendingSets.add(flight)
    const flights = this.#keys.get(key)
    if (flights === undefined) this.#keys.set(key, { loading: [flight], waiting: null })
    else flights.loading.push(flight)
    return flight
  }

  remove(flight: Flight): void {
    this.#pendingSets.delete(flight)
    const flights = this.#keys.get(flight.key)
    if (flights === undefined) return
    const index = flights.loading.indexOf(flight)
    if (index >= 0) flights.loading.splice(index, 1)
    const next = flights.waiting
    if (next !== null) {
      // The end of a `set` makes no room for a load.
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
    // Later callers still join the flight that waits, and would be offered its stale value as one above the floor.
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

  /** A tag was changed: the values under it that are being set are from before. */
  overtakeSets(tag: string): void {
    for (const flight of this.#pendingSets) {
      if (tag === allKeysTag || flight.tags.includes(tag)) flight.overtaken = true
    }
  }

  /** Cuts all: anything may have been missed. */
  cutAll(): void {
    for (const key of this.#keys.keys()) this.cut(key)
  }

  /** Ends all waiting, and tells the loads to stop. */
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
