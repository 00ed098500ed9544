/** A text that the browser keeps for this console, and that all of its tabs share. */
import { useEffect, useState } from 'preact/hooks'

export class Stored {
  value: string | null = null
  readonly #key: string
  readonly #listeners = new Set<() => void>()

  constructor(name: string) {
    // One server may have the consoles of several apps, under different prefixes.
    this.#key = `headrace ${location.pathname} ${name}`
    try {
      this.value = localStorage.getItem(this.#key)
    } catch {
      // The browser forbids storage, so the value lasts only as long as the page.
    }
    addEventListener('storage', ({ key, newValue }) => key === this.#key && this.#change(newValue))
  }

  set(value: string | null): void {
    try {
      if (value === null) localStorage.removeItem(this.#key)
      else localStorage.setItem(this.#key, value)
    } catch {
      // See the constructor.
    }
    this.#change(value)
  }

  /** Returns a function that unsubscribes. */
  subscribe(listener: () => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  #change(value: string | null): void {
    this.value = value
    for (const listener of this.#listeners) listener()
  }
}

export function useStored(stored: Stored): string | null {
  const [, setValue] = useState(stored.value)
  useEffect(() => {
    setValue(stored.value)
    return stored.subscribe(() => setValue(stored.value))
  }, [stored])
  return stored.value
}
