/**
 * Implements `--watch`. Runs the same command line in a child process, and restarts the child when a source file of the
 * program changes.
 *
 *   running ──file changes──> stopping ──child exits──> running
 *      └──child exits by itself──> waiting ──file changes──> running
 *
 * Two children never run at the same time, because the new child needs the port and the files that the previous child
 * holds.
 */
import { spawn } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { sessionKeyVariable } from '../../../operate/admin/console-access.ts'
import { relative } from 'node:path'
import { resolveExistingFile } from '../../../process/app-file.ts'
import { mainFile } from '../../../process/package-info.ts'
import { pause } from '../../../std/async/backoff.ts'
import { errorMessage } from '../../../std/errors/thrown-values.ts'
import { timedOut, withAbort, withTimeout } from '../../../std/async/timeout.ts'
import { listenForShutdown } from '../shell/shutdown-signals.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { SourceFiles } from './source-files.ts'
import { type WatchInfo, watchedVariable, watcherFd } from './watched-process.ts'

const pollMs = 150
/** The maximum number of polls for which a restart is delayed while files keep changing, for example during a Git checkout. */
const debouncePollsMax = 20
/** How long the program may take to stop before it is killed. A Headrace app loses no data when it is killed. */
const stopTimeoutMs = 5_000

/** Runs until a shutdown signal arrives. Throws 'file-missing'. */
export async function watch(terminal: Terminal, file: string): Promise<number> {
  const sources = new SourceFiles(resolveExistingFile(file))
  const shutdown = listenForShutdown()
  for (let wasRunning = false; !shutdown.graceful.aborted;) {
    const program = new WatchedProgram(terminal, wasRunning)
    const changed = await nextChange(sources, shutdown.graceful)
    wasRunning = program.isRunning
    if (changed !== null) {
      terminal.printJson({ event: 'changed', file: changed })
      terminal.note(terminal.style('dim', `${relative('.', changed)} has changed: restarting`))
    }
    await program.stop(changed === null ? 'watcher ends' : 'restart', shutdown.immediate)
    // Ignore the changes that were made while the program was stopping. The next child loads the changed files anyway.
    sources.detectChanges()
  }
  return exitCodes.ok
}

/** Waits until the changes have stopped, and returns the first changed file. Returns null if `signal` aborts. */
async function nextChange(sources: SourceFiles, signal: AbortSignal): Promise<string | null> {
  let first: string | undefined
  for (let changedPolls = 0; changedPolls < debouncePollsMax;) {
    await pause(pollMs, signal)
    if (signal.aborted) return null
    const [changed] = sources.detectChanges()
    if (changed === undefined && first !== undefined) break
    if (changed !== undefined) changedPolls += 1
    first ??= changed
  }
  return first ?? null
}

/** Every restart has a new admin key. This key outlives the restarts, so that an open console stays signed in. */
const sessionKey = randomBytes(32).toString('base64url')

class WatchedProgram {
  isRunning = true
  readonly #terminal: Terminal
  readonly #process
  readonly #exited: Promise<void>
  #stopping = false

  constructor(terminal: Terminal, wasRunning: boolean) {
    this.#terminal = terminal
    this.#process = spawn(process.execPath, [...process.execArgv, mainFile(), ...process.argv.slice(2)], {
      stdio: ['inherit', 'inherit', 'inherit', 'pipe'],
      env: {
        ...process.env,
        [sessionKeyVariable]: sessionKey,
        [watchedVariable]: JSON.stringify({ again: wasRunning } satisfies WatchInfo),
      },
    })
    this.#exited = new Promise<string>((resolve) => {
      this.#process.on('exit', (code, signal) => resolve(signal === null ? `with code ${code}` : `by ${signal}`))
      this.#process.on('error', (error) => this.#process.pid === undefined && resolve(`at its start (${errorMessage(error)})`))
    }).then((exitDescription) => {
      this.isRunning = false
      if (this.#stopping) return
      terminal.printJson({ event: 'waiting', ended: exitDescription })
      terminal.note(terminal.style('dim', `Ended ${exitDescription}. The program restarts when its files change.`))
    })
  }

  async stop(reason: 'restart' | 'watcher ends', immediate: AbortSignal): Promise<void> {
    this.#stopping = true
    // When the watcher ends, it closes the pipe instead of sending a signal. The program may have received the same
    // Ctrl-C, and a second signal would force an immediate shutdown.
    if (reason === 'restart') this.#process.kill('SIGTERM')
    else this.#pipe()?.destroy()
    if ((await withTimeout(withAbort(this.#exited, immediate), stopTimeoutMs)) === timedOut)
      this.#terminal.note(this.#terminal.style('dim', `The program did not stop within ${stopTimeoutMs / 1000} s and is being killed.`))
    this.#process.kill('SIGKILL')
    await this.#exited
    this.#pipe()?.destroy()
  }

  #pipe(): { destroy(): void } | null | undefined {
    return this.#process.stdio?.[watcherFd]
  }
}
