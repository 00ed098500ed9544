/** State that outlives its page, so that the back button loses nothing. It is only in memory, and a reload ends it. */
import { useState } from 'preact/hooks'

const values = new Map<string, unknown>()

export function useRemembered<T>(key: string, initial: () => T): [T, (value: T) => void] {
  const [, setChanges] = useState(0)
  if (!values.has(key)) values.set(key, initial())
  const set = (value: T): void => {
    values.set(key, value)
    setChanges((count) => count + 1)
  }
  return [values.get(key) as T, set]
}

/** Call it when a session ends, because the values may include a caller's credentials. */
export const forgetAll = (): void => values.clear()
