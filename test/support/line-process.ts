/**
 * Controls a child process that communicates in lines of JSON. A test can wait for a line, send a message, and pause or
 * kill the process.
 *
 * The child's script receives its options as JSON in the first argument. It must write one JSON object per line, and
 * exit when its standard input closes.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'

const running = new Set<LineProcess<object>>()

export class LineProcess<Line extends object> {
  readonly lines: Line[] = []
  readonly #child: ChildProcess
  readonly #listeners = new Set<() => void>()
  #ended = false

  /** Starts the script. `wrapper` is an optional program, with its arguments, under which the script runs, such as strace. */
  protected constructor(script: URL, options: object, wrapper: readonly string[] = []) {
    const command = [...wrapper, process.execPath, fileURLToPath(script), JSON.stringify(options)]
    this.#child = spawn(command[0] as string, command.slice(1), { stdio: ['pipe', 'pipe', 'inherit'] })
    createInterface({ input: this.#child.stdout as NodeJS.ReadableStream }).on('line', (text) => {
      this.lines.push(JSON.parse(text) as Line)
      this.#notifyListeners()
    })
    this.#child.stdin?.on('error', () => {})
    this.#child.on('close', () => {
      this.#ended = true
      this.#notifyListeners()
    })
    running.add(this)
  }

  /** Kills all of these child processes that are still running. */
  static async endAll(): Promise<void> {
    await Promise.all([...running].map((each) => each.kill()))
  }

  /**
   * Resolves with the first matching line, whether it has already arrived or arrives later. Rejects if the process
   * exits without such a line. Only the test runner's timeout limits the wait.
   */
  waitForLine(matches: (line: Line) => boolean): Promise<Line> {
    const found = new Promise<Line>((resolve, reject) => {
      const check = (): void => {
        const line = this.lines.find(matches)
        if (line !== undefined) resolve(line)
        else if (this.#ended) reject(new Error(`the process ended without saying it; its last line: ${JSON.stringify(this.lines.at(-1))}`))
        else return
        this.#listeners.delete(check)
      }
      this.#listeners.add(check)
      check()
    })
    // Avoid an unhandled rejection if a test kills the process and no longer awaits this line.
    found.catch(() => {})
    return found
  }

  /** Resolves when the process has exited and all of its output has been read. */
  async ended(): Promise<void> {
    if (!this.#ended) await once(this.#child, 'close')
  }

  send(message: object): void {
    this.#child.stdin?.write(`${JSON.stringify(message)}\n`)
  }

  stop(): void {
    this.#child.kill('SIGSTOP')
  }

  resume(): void {
    this.#child.kill('SIGCONT')
  }

  async kill(): Promise<void> {
    running.delete(this)
    if (this.#child.exitCode !== null || this.#child.signalCode !== null) return
    this.#child.kill('SIGKILL')
    await once(this.#child, 'exit')
  }

  #notifyListeners(): void {
    for (const check of this.#listeners) check()
  }
}
