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
import { existing } from '../../process/app-file.ts'
import { mainFile } from '../../process/package.ts'
import { pause } from '../../std/async/backoff.ts'
import { errorMessage } from '../../std/errors/thrown.ts'
import { late, unless, within } from '../../std/async/timeout.ts'
import { endOfLife } from '../shell/shutdown-signals.ts'
import { exitCodes } from '../shell/exit-codes.ts'
import type { Terminal } from '../shell/terminal.ts'
import { Sources } from './source-files.ts'
import { type Watched, watchedVariable, watcherFd } from './watched-process.ts'

/** Between two looks at the files, in milliseconds. */
const lookMs = 150
/** Looks for which a restart waits while files go on changing, as when a branch is checked out. */
const restlessLooksMax = 20
/** How long the program may take to stop before it is killed, in milliseconds. An app loses nothing by that. */
const stopMsMax = 5_000

/** Resolves with the exit code, when a signal has ended the watching. Throws 'file-missing'. */
export async function watch(terminal: Terminal, file: string): Promise<number> {
  const sources = new Sources(existing(file))
  const end = endOfLife()
  for (let again = false; !end.first.aborted; ) {
    const program = new Program(terminal, again)
    const changed = await nextChange(sources, end.first)
    again = program.runs
    if (changed !== null) {
      terminal.document({ event: 'changed', file: changed })
      terminal.note(terminal.style('dim', `${relative('.', changed)} has changed: restarting`))
    }
    await program.stop(changed === null ? 'watcher ends' : 'restart', end.second)
    // The next one loads what was written meanwhile.
    sources.look()
  }
  return exitCodes.ok
}

/** The first file that has changed, once the files are at rest; null when the watching is over. */
async function nextChange(sources: Sources, over: AbortSignal): Promise<string | null> {
  let first: string | undefined
  for (let restless = 0; restless < restlessLooksMax; ) {
    await pause(lookMs, over)
    if (over.aborted) return null
    const [changed] = sources.look()
    if (changed === undefined && first !== undefined) break
    if (changed !== undefined) restless += 1
    first ??= changed
  }
  return first ?? null
}

class Program {
  runs = true
  readonly #terminal: Terminal
  readonly #process
  readonly #ended: Promise<void>
  #stopping = false

  constructor(terminal: Terminal, again: boolean) {
    this.#terminal = terminal
    this.#process = spawn(process.execPath, [...process.execArgv, mainFile, ...process.argv.slice(2)], {
      stdio: ['inherit', 'inherit', 'inherit', 'pipe'],
      env: { ...process.env, [watchedVariable]: JSON.stringify({ again } satisfies Watched) },
    })
    this.#ended = new Promise<string>((resolve) => {
      this.#process.on('exit', (code, signal) => resolve(signal === null ? `with code ${code}` : `by ${signal}`))
      this.#process.on('error', (error) => this.#process.pid === undefined && resolve(`at its start (${errorMessage(error)})`))
    }).then((how) => {
      this.runs = false
      if (this.#stopping) return
      terminal.document({ event: 'waiting', ended: how })
      terminal.note(terminal.style('dim', `Ended ${how}. The program restarts when its files change.`))
    })
  }

  /** Resolves when it has ended. */
  async stop(why: 'restart' | 'watcher ends', atOnce: AbortSignal): Promise<void> {
    this.#stopping = true
    // The signal that ends the watcher may have reached the program, too: only the program can know.
    if (why === 'restart') this.#process.kill('SIGTERM')
    else this.#pipe()?.destroy()
    if ((await within(unless(this.#ended, atOnce), stopMsMax)) === late)
      this.#terminal.note(this.#terminal.style('dim', `The program did not stop within ${stopMsMax / 1000} s and is being killed.`))
    this.#process.kill('SIGKILL')
    await this.#ended
    this.#pipe()?.destroy()
  }

  #pipe(): { destroy(): void } | null | undefined {
    return this.#process.stdio?.[watcherFd]
  }
}
