/** What asks a command that goes on to end. */
import { watched } from './watch/watched.ts'

/** How often the process is looked for that started this one. */
const parentEveryMs = 250
/** Under npm, one Ctrl-C may come twice: from the terminal, and from npm. Within so many milliseconds it counts once. */
const echoMs = process.env['npm_lifecycle_event'] === undefined ? 0 : 200

/** Signals, and the end of the process that started this one and was to stop it. */
export function endOfLife(): { readonly first: Promise<string>; readonly second: Promise<void> } {
  let firstAt: number | null = null
  let onFirst: (reason: string) => void = () => {}
  let onSecond: () => void = () => {}
  const first = new Promise<string>((resolve) => {
    onFirst = resolve
  })
  const second = new Promise<void>((resolve) => {
    onSecond = resolve
  })
  const heard = (signal: string): void => {
    if (firstAt !== null && (signal !== 'SIGINT' || performance.now() - firstAt >= echoMs)) onSecond()
    firstAt ??= performance.now()
    onFirst(signal)
  }
  process.on('SIGINT', () => heard('SIGINT'))
  process.on('SIGTERM', () => heard('SIGTERM'))
  // That is no second signal: one signal to the whole group ends the parent, too.
  if (process.connected) process.once('disconnect', () => onFirst('parent gone'))
  whenOrphaned(() => onFirst('parent gone'))
  return { first, second }
}

/** For a program of the user: it gets SIGTERM when its parent has gone, unless a signal has told it to stop already. */
export function signalWhenOrphaned(): void {
  let told = false
  // A listener of ours would keep a signal from ending a program that has none.
  const emit = process.emit.bind(process) as (...event: unknown[]) => boolean
  process.emit = ((...event: unknown[]) => {
    told ||= event[0] === 'SIGINT' || event[0] === 'SIGTERM'
    return emit(...event)
  }) as typeof process.emit
  whenOrphaned(() => told || process.kill(process.pid, 'SIGTERM'))
}

/**
 * Tells once that the watcher, or the npm, has gone that started this process. npx and npm
 * end by a signal and hand it to nobody but their shell: a node would go on, with its port and its files.
 */
function whenOrphaned(tell: () => void): void {
  if (watched === null && process.env['npm_lifecycle_event'] === undefined) return
  const parent = watched?.watcher ?? process.ppid
  const look = setInterval(() => {
    if (process.ppid === parent) return
    clearInterval(look)
    tell()
  }, parentEveryMs).unref()
}
