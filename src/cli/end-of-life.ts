/** What asks a command that goes on to end. */
import { watched } from './watch/watched.ts'

/** How often the process is looked for that started this one. */
const parentEveryMs = 250

/** Signals, and the end of the process that started this one and was to stop it. */
export function endOfLife(): { readonly first: Promise<string>; readonly second: Promise<void> } {
  let signals = 0
  let onFirst: (reason: string) => void = () => {}
  let onSecond: () => void = () => {}
  const first = new Promise<string>((resolve) => {
    onFirst = resolve
  })
  const second = new Promise<void>((resolve) => {
    onSecond = resolve
  })
  const heard = (reason: string): void => {
    signals += 1
    if (signals === 1) onFirst(reason)
    else onSecond()
  }
  process.on('SIGINT', () => heard('SIGINT'))
  process.on('SIGTERM', () => heard('SIGTERM'))
  if (process.connected) process.once('disconnect', () => heard('parent gone'))
  whenOrphaned(() => heard('parent gone'))
  return { first, second }
}

/**
 * Tells once that the watcher, or the npm, has gone that started this process. npx and npm
 * end by a signal and hand it to nobody but their shell: a node would go on, with its port and its files.
 */
export function whenOrphaned(tell: () => void): void {
  if (watched === null && process.env['npm_lifecycle_event'] === undefined) return
  const parent = watched?.watcher ?? process.ppid
  const look = setInterval(() => {
    if (process.ppid === parent) return
    clearInterval(look)
    tell()
  }, parentEveryMs).unref()
}
