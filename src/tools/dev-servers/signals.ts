/** Sends signals to a server's processes, any of which may exit at any time. */
import { execFileSync } from 'node:child_process'
import { existsSync, readdirSync, readFileSync } from 'node:fs'

const suspendMsMax = 10_000
/** Running, sleeping, and waiting for a disk. */
const runningStates: ReadonlySet<unknown> = new Set(['R', 'S', 'D'])

export function signalIfRunning(pid: number, signal: NodeJS.Signals): void {
  try {
    process.kill(pid, signal)
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code !== 'ESRCH') throw error
  }
}

/**
 * Sends SIGSTOP, and on Linux blocks until the processes have stopped. A single thread receives the signal, and until that
 * thread is scheduled, the other threads still serve requests.
 */
export function suspend(pids: readonly number[]): void {
  for (const pid of pids) signalIfRunning(pid, 'SIGSTOP')
  const deadline = performance.now() + suspendMsMax
  for (const pid of pids) {
    while (hasRunningThread(pid)) {
      if (performance.now() > deadline) throw new Error(`Process ${pid} did not stop within ${suspendMsMax} ms of SIGSTOP.`)
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1)
    }
  }
}

function hasRunningThread(pid: number): boolean {
  const threads = `/proc/${pid}/task`
  try {
    return readdirSync(threads).some((id) => runningStates.has(readStat(`${threads}/${id}`)?.[0]))
  } catch {
    // The process has exited, or the system has no /proc.
    return false
  }
}

/** Signalling a process group is not enough, because servers such as PostgreSQL put their children into separate groups. */
export function descendants(root: number): number[] {
  const children = new Map<number, number[]>()
  for (const [pid, parent] of listProcesses()) {
    const siblings = children.get(parent)
    if (siblings === undefined) children.set(parent, [pid])
    else siblings.push(pid)
  }
  const found: number[] = []
  const pending = [root]
  for (let pid = pending.pop(); pid !== undefined; pid = pending.pop()) {
    const childPids = children.get(pid) ?? []
    found.push(...childPids)
    pending.push(...childPids)
  }
  return found
}

function* listProcesses(): Generator<readonly [pid: number, parent: number]> {
  if (!existsSync('/proc/self/stat')) {
    for (const line of execFileSync('ps', ['-A', '-o', 'pid=,ppid='], { encoding: 'utf8' }).split('\n')) {
      const [pid, parent] = line.trim().split(/\s+/)
      if (pid !== undefined && parent !== undefined) yield [Number(pid), Number(parent)]
    }
    return
  }
  for (const name of readdirSync('/proc')) {
    const fields = /^\d+$/.test(name) ? readStat(`/proc/${name}`) : null
    if (fields !== null) yield [Number(name), Number(fields[1])]
  }
}

/** Returns the fields of a process or thread that follow its name, starting with its state. Returns null if it has exited. */
function readStat(folder: string): string[] | null {
  try {
    const stat = readFileSync(`${folder}/stat`, 'latin1')
    // The name may contain spaces and parentheses.
    return stat.slice(stat.lastIndexOf(')') + 2).split(' ')
  } catch {
    return null
  }
}
