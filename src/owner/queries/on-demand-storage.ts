/**
 * Passes a value on to the asynchronous calls that a query makes. An `AsyncLocalStorage` slows down every promise of the
 * process, so this one is enabled only while a value is active, which is from `begin` until `end`.
 */
import { AsyncLocalStorage } from 'node:async_hooks'

export class OnDemandStorage<Value> {
  readonly #storage = new AsyncLocalStorage<Value>()
  readonly #active = new Set<Value | undefined>()

  /** Undefined outside `run`, and in work that goes on after its value has ended. */
  get current(): Value | undefined {
    if (this.#active.size === 0) return undefined
    const value = this.#storage.getStore()
    return this.#active.has(value) ? value : undefined
  }

  begin(value: Value): void {
    this.#active.add(value)
  }

  run<T>(value: Value, work: () => T): T {
    return this.#storage.run(value, work)
  }

  end(value: Value): void {
    if (this.#active.delete(value) && this.#active.size === 0) this.#storage.disable()
  }
}
