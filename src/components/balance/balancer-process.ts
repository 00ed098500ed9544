/**
 * Finds the executable of a balancer, uses it to check a configuration, and runs it as a child process that never
 * outlives this process.
 */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'
import { pause } from '../../std/async/backoff.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { Lifetime } from '../../std/async/lifetime.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'

const checkTimeoutMs = 30_000
/** The output limit is large because `nginx -T` prints the whole configuration. */
const checkOutputBytesMax = 64 * 1024 * 1024
const startTimeoutMs = 15_000
const startPollMs = 20
/** After this time, a stopping balancer is killed. */
const stopTimeoutMs = 30_000
const outputMsMax = 1_000
/** The end of the balancer's output is kept to explain why it exited. */
const outputLengthMax = 4_000

/** These folders are searched too, because a user's PATH may not include them. */
const serverFolders = ['/usr/local/sbin', '/usr/sbin', '/sbin', '/opt/homebrew/bin']

/** Throws 'balancer-missing' if the executable is not found. */
export function findProgram(name: string): string {
  for (const folder of [...(process.env['PATH'] ?? '').split(delimiter), ...serverFolders]) {
    if (folder === '') continue
    const path = join(folder, name)
    try {
      accessSync(path, constants.X_OK)
      return path
    } catch {
      // Try the next directory.
    }
  }
  throw new HeadraceError('balancer-missing', `${name} is not installed here. On Debian and Ubuntu: apt-get install ${name}`)
}

/** Returns the program's standard output. If the exit code is not 0, throws 'balancer-refused' with that output. */
export function runProgram(program: string, args: readonly string[], what: string): Promise<string> {
  return new Promise((resolve, reject) => {
    execFile(program, args, { timeout: checkTimeoutMs, maxBuffer: checkOutputBytesMax }, (error, stdout, stderr) => {
      if (error === null) resolve(stdout)
      else reject(new HeadraceError('balancer-refused', `${what}:\n${(stderr + stdout).trim() || error.message}`))
    })
  })
}

/**
 * A shell script that starts a watchdog in the background, and then replaces itself with the balancer. The watchdog
 * terminates the balancer when the pipe from this process closes, which also happens after SIGKILL.
 *
 * The balancer runs in a separate process group, so Ctrl-C reaches only this process, which then stops the balancer
 * gracefully. The whole group is killed when the balancer exits. Otherwise nginx workers would keep the port open
 * without their master process.
 */
const watchdogScript = '(read -r _ <&3 || kill -TERM $$) >/dev/null 2>&1 & exec "$@" 3<&-'

export class BalancerProcess {
  /** Resolves with an error if the balancer exits without a call to `stop`. */
  readonly failure: Promise<Error>
  readonly #name: string
  readonly #child: ChildProcess
  readonly #exited: Promise<unknown>
  readonly #lifetime = new Lifetime()
  #output = ''
  #hasExited = false

  constructor(path: string, name: string, args: readonly string[]) {
    this.#name = name
    const child = spawn('/bin/sh', ['-c', watchdogScript, name, path, ...args], {
      stdio: ['ignore', 'pipe', 'pipe', 'pipe'],
      detached: true,
    })
    this.#child = child
    for (const stream of [child.stdout, child.stderr]) {
      stream?.setEncoding('utf8').on('data', (text: string) => {
        this.#output = (this.#output + text).slice(-outputLengthMax)
      })
    }
    child.stdio[3]?.on('error', () => {})
    this.#exited = this.#waitForExit()
    this.failure = new Promise((resolve) => {
      const reportExit = (): void => {
        if (!this.#lifetime.isClosed) resolve(new HeadraceError('balancer-refused', `${name} exited:\n${this.#output.trim()}`))
      }
      this.#exited.then(reportExit, reportExit)
    })
  }

  /** Resolves when the balancer has exited, the rest of its process group has been killed, and its output has been read. */
  async #waitForExit(): Promise<void> {
    const child = this.#child
    const closed = new Promise((resolve) => child.once('close', resolve))
    try {
      await once(child, 'exit')
      // The watchdog process is still in the balancer's process group, so the group id cannot have been reused yet.
      process.kill(-Number(child.pid), 'SIGKILL')
    } catch (error) {
      // The balancer could not be started, or its process group no longer exists.
      this.#output ||= errorMessage(error)
    }
    await withTimeout(closed, outputMsMax)
    this.#hasExited = true
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  /** Throws 'balancer-refused' if the balancer exits first, or does not become ready in time. */
  async waitUntilReady(isReady: () => Promise<boolean> | boolean): Promise<void> {
    const endAt = performance.now() + startTimeoutMs
    while (!(await isReady())) {
      if (this.#hasExited) throw await this.failure
      if (performance.now() > endAt)
        throw new HeadraceError(
          'balancer-refused',
          `${this.#name} is not accepting requests after ${startTimeoutMs} ms:\n${this.#output.trim()}`,
        )
      await pause(startPollMs)
    }
  }

  /** `signal` must make this balancer finish its requests in flight and then exit. */
  stop(signal: NodeJS.Signals): Promise<void> {
    return this.#lifetime.close(async () => {
      this.#child.kill(signal)
      if ((await withTimeout(this.#exited, stopTimeoutMs)) === timedOut) this.#child.kill('SIGKILL')
      await this.#exited
    })
  }
}

/**
 * Starts a watchdog process that deletes a file when this process exits, even after SIGKILL. Returns a function that
 * cancels the watchdog.
 */
export function removeOnExit(file: string): () => void {
  const watcher = spawn('/bin/sh', ['-c', 'trap "" HUP INT TERM; read -r _ || rm -f -- "$0"', file], {
    stdio: ['pipe', 'ignore', 'ignore'],
    detached: true,
  })
  // The watchdog's errors are ignored, because the caller deletes the file itself during normal operation.
  watcher.on('error', () => {})
  watcher.stdin?.on('error', () => {})
  return () => watcher.stdin?.end('\n')
}
