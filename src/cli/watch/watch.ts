/**
 * `--watch`: runs the same command line in a process of its own, and again when
 * a source of the program has changed.
 *
 *   runs ──a change──> is stopped ──has ended──> runs
 *     └──ends by itself──> waits ──a change──> runs
 *
 * Never do two run at once: the next one wants the port and the files of the last.
 */
import { spawn } from 'node:child_process'
import { relative } from 'node:path'
import { resolveExistingFile } from '../../process/app-file.ts'
import { mainFile } from '../../process/package.ts'
import { pause } from '../../std/async/backoff.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { timedOut, withAbort, withTimeout } from '../../std/async/timeout.ts'
import { listenForShutdown } from '../shell/shutdown-signals.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { SourceFiles } from './source-files.ts'
import { type WatchInfo, watchedVariable, watcherFd } from './watched-process.ts'

/** Between two looks at the files, in milliseconds. */
const pollMs = 150
/** Looks for which a restart waits while files go on changing, as when a branch is checked out. */
const debouncePollsMax = 20
/** How long the program may take to stop before it is killed, in milliseconds. An app loses nothing by that. */
const stopTimeoutMs = 5_000

/** Resolves with the exit code, when a signal has ended the watching. Throws 'file-missing'. */
export async function watch(terminal: Terminal, file: string): Promise<number> {
  const sources = new SourceFiles(resolveExistingFile(file))
  const shutdown = listenForShutdown()
  for (let wasRunning = false; !shutdown.graceful.aborted; ) {
    const program = new WatchedProgram(terminal, wasRunning)
    const changed = await nextChange(sources, shutdown.graceful)
    wasRunning = program.isRunning
    if (changed !== null) {
      terminal.printJson({ event: 'changed', file: changed })
      terminal.note(terminal.style('dim', `${relative('.', changed)} has changed: restarting`))
    }
    await program.stop(changed === null ? 'watcher ends' : 'restart', shutdown.immediate)
    // The next one loads what was written meanwhile.
    sources.detectChanges()
  }
  return exitCodes.ok
}

/** The first file that has changed, once the files are at rest; null when the watching is over. */
async function nextChange(sources: SourceFiles, signal: AbortSignal): Promise<string | null> {
  let first: string | undefined
  for (let changedPolls = 0; changedPolls < debouncePollsMax; ) {
    await pause(pollMs, signal)
    if (signal.aborted) return null
    const [changed] = sources.detectChanges()
    if (changed === undefined && first !== undefined) break
    if (changed !== undefined) changedPolls += 1
    first ??= changed
  }
  return first ?? null
}

class WatchedProgram {
  isRunning = true
  readonly #terminal: Terminal
  readonly #process
  readonly #exited: Promise<void>
  #stopping = false

  constructor(terminal: Terminal, wasRunning: boolean) {
    this.#terminal = terminal
    this.#process = spawn(process.execPath, [...process.execArgv, mainFile, ...process.argv.slice(2)], {
      stdio: ['inherit', 'inherit', 'inherit', 'pipe'],
      env: { ...process.env, [watchedVariable]: JSON.stringify({ again: wasRunning } satisfies WatchInfo) },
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

  /** Resolves when it has ended. */
  async stop(reason: 'restart' | 'watcher ends', immediate: AbortSignal): Promise<void> {
    this.#stopping = true
    // The signal that ends the watcher may have reached the program, too: only the program can know.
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
