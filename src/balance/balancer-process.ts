/** The program of a balancer: found, asked to check a configuration, and run as a child that never outlives this process. */
import { type ChildProcess, execFile, spawn } from 'node:child_process'
import { once } from 'node:events'
import { accessSync, constants } from 'node:fs'
import { delimiter, join } from 'node:path'
import { pause } from '../std/async/backoff.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown.ts'
import { timedOut, withTimeout } from '../std/async/timeout.ts'

/** Longest time for a check, in milliseconds. */
const checkTimeoutMs = 30_000
/** nginx answers with its whole configuration. */
const checkOutputBytesMax = 64 * 1024 * 1024
/** Longest time until a program that was started takes requests. */
const startTimeoutMs = 15_000
/** How often it is looked whether it does. */
const startPollMs = 20
/** Longest time in which a program finishes what it has; then it is killed. */
const stopTimeoutMs = 30_000
/** Longest wait for the last output of a program that has ended, in milliseconds. */
const outputMsMax = 1_000
/** What it has written last is kept, to explain why it ended. */
const outputLengthMax = 4_000

/** Where servers are, for users whose PATH does not have them. */
const serverFolders = ['/usr/local/sbin', '/usr/sbin', '/sbin', '/opt/homebrew/bin']

/** The full path of a program. Throws 'balancer-missing'. */
export function findProgram(name: string): string {
  for (const folder of [...(process.env['PATH'] ?? '').split(delimiter), ...serverFolders]) {
    if (folder === '') continue
    const path = join(folder, name)
    try {
      accessSync(path, constants.X_OK)
      return path
    } catch {
      // Not here: look on.
    }
  }
  throw new HeadraceError('balancer-missing', `${name} is not installed here. On Debian and Ubuntu: apt-get install ${name}`)
}

/** Runs a program to its end, and gives its standard output. Throws 'balancer-refused' with what it wrote, when it ends with anything but 0. */
export function runProgram(program: string, args: readonly string[], what: string): Promise<string> {
  return new Promise((resolve, reject) => {
    execFile(program, args, { timeout: checkTimeoutMs, maxBuffer: checkOutputBytesMax }, (error, stdout, stderr) => {
      if (error === null) resolve(stdout)
      else reject(new HeadraceError('balancer-refused', `${what}:\n${(stderr + stdout).trim() || error.message}`))
    })
  })
}

/**
 * A shell becomes the program, and leaves a watcher behind that ends it when the
 * pipe from this process closes, also after SIGKILL.
 * It has a group of its own: Ctrl-C is for this process, which then asks it to finish.
 * The group ends with the program: workers of nginx would keep the port without their master.
 */
const watchdogScript = '(read -r _ <&3 || kill -TERM $$) >/dev/null 2>&1 & exec "$@" 3<&-'

export class BalancerProcess {
  /** Resolves when it ends without having been told to. */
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

  /** Resolves when nothing of it runs, and its output is read. */
  async #waitForExit(): Promise<void> {
    const child = this.#child
    const closed = new Promise((resolve) => child.once('close', resolve))
    try {
      await once(child, 'exit')
      // The watcher is in the group, so its number is not that of another one yet.
      process.kill(-Number(child.pid), 'SIGKILL')
    } catch (error) {
      // It could not be started, or its group has ended.
      this.#output ||= errorMessage(error)
    }
    await withTimeout(closed, outputMsMax)
    this.#hasExited = true
  }

  /** Sends a signal, such as the one that loads a configuration. */
  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal)
  }

  /** Resolves as soon as `isReady` says so. Throws 'balancer-refused' when the program ends before, or takes too long. */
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

  /** Asks it to finish what it has, by the signal that means this to the program, and waits for its end. */
  stop(signal: NodeJS.Signals): Promise<void> {
    return this.#lifetime.close(async () => {
      this.#child.kill(signal)
      if ((await withTimeout(this.#exited, stopTimeoutMs)) === timedOut) this.#child.kill('SIGKILL')
      await this.#exited
    })
  }
}

/** Sees to it that a file goes when this process ends, also by SIGKILL. Returns what ends the watch. */
export function removeOnExit(file: string): () => void {
  const watcher = spawn('/bin/sh', ['-c', 'trap "" HUP INT TERM; read -r _ || rm -f -- "$0"', file], {
    stdio: ['pipe', 'ignore', 'ignore'],
    detached: true,
  })
  // Without a watcher the file is still removed in the usual way.
  watcher.on('error', () => {})
  watcher.stdin?.on('error', () => {})
  return () => watcher.stdin?.end('\n')
}
