/** Tells a watch when its page is not in use. Browsers keep the connections of such a page open, and have only six for an origin. */

interface Events {
  addEventListener?(type: string, listener: (event: { readonly type: string }) => void): void
  removeEventListener?(type: string, listener: (event: { readonly type: string }) => void): void
}

export const isPage = (): boolean => 'document' in globalThis

/**
 * Calls `start` now if the page is in use, and whenever it comes into use again. The signal that `start` receives
 * aborts when the page is hidden, is frozen or enters the back/forward cache, and when `until` aborts.
 */
export function whilePageIsUsed(until: AbortSignal, whileHidden: boolean, start: (signal: AbortSignal) => void): void {
  const window = globalThis as Events & { readonly document?: Events & { readonly visibilityState?: string } }
  const { document } = window
  let running: AbortController | null = null
  let isSuspended = false
  const update = ({ type }: { readonly type: string }): void => {
    if (type !== 'visibilitychange') isSuspended = type === 'freeze' || type === 'pagehide'
    const isUsed = !until.aborted && !isSuspended && (whileHidden || document?.visibilityState !== 'hidden')
    if (isUsed === (running !== null)) return
    const previous = running
    running = isUsed ? new AbortController() : null
    if (running === null) previous?.abort()
    else start(running.signal)
  }
  const listen = (method: keyof Events): void => {
    for (const type of ['visibilitychange', 'freeze', 'resume']) document?.[method]?.(type, update)
    for (const type of ['pagehide', 'pageshow']) window[method]?.(type, update)
  }
  listen('addEventListener')
  until.addEventListener('abort', (event) => {
    listen('removeEventListener')
    update(event)
  })
  update({ type: 'pageshow' })
}
