/** Loads data for a component, and keeps it fresh. */
import { useEffect, useRef, useState } from 'preact/hooks'
import { formatClock } from '../format.ts'
import { ApiError, asApiError } from './api.ts'

export interface Resource<T> {
  /** The latest result. It stays when a later request fails. Undefined until the first result has arrived. */
  readonly data: T | undefined
  readonly error: ApiError | null
  reload(): void
}

/** A request that is pending for this long is reported as an error, although its result is still awaited. */
const silenceMsMax = 5_000

/**
 * Calls `load` now, and again `everyMs` after each result. A different `key` drops the data and starts anew. Only one
 * request runs at a time, and none while the tab is hidden, so a slow node gets fewer requests. `everyMs` may be a
 * function of the result, which must then be defined outside of the component.
 *
 * `load` receives the previous result, and may return it to keep what is on the screen.
 */
export function useResource<T>(
  key: string,
  everyMs: number | ((data: T) => number),
  load: (previous: T | undefined) => Promise<T>,
): Resource<T> {
  const [state, setState] = useState<{ key: string; data: T | undefined; error: ApiError | null }>({ key, data: undefined, error: null })
  const [reloads, setReloads] = useState(0)
  const current = state.key === key ? state : { data: undefined, error: null }
  const latest = useRef({ load, data: current.data })
  latest.current = { load, data: current.data }

  useEffect(() => {
    let timer: ReturnType<typeof setTimeout> | undefined
    let isEnded = false
    const finish = (data: T | undefined, error: ApiError | null): void => {
      if (isEnded) return
      setState({ key, data, error })
      clearTimeout(timer)
      const pauseMs = typeof everyMs === 'number' ? everyMs : error === null ? everyMs(data as T) : silenceMsMax
      timer = setTimeout(pollIfVisible, error === null ? pauseMs : Math.min(pauseMs, silenceMsMax))
    }
    const poll = (): void => {
      const { load, data } = latest.current
      const silence = new ApiError('unreachable', `The node has not responded since ${formatClock(Date.now())}.`)
      timer = setTimeout(() => setState({ key, data, error: silence }), silenceMsMax)
      load(data).then(
        (result) => finish(result, null),
        (error: unknown) => finish(data, asApiError(error)),
      )
    }
    const pollIfVisible = (): void => (document.hidden ? document.addEventListener('visibilitychange', poll, { once: true }) : poll())
    poll()
    return () => {
      isEnded = true
      clearTimeout(timer)
      document.removeEventListener('visibilitychange', poll)
    }
  }, [key, everyMs, reloads])

  return { data: current.data, error: current.error, reload: () => setReloads((count) => count + 1) }
}
