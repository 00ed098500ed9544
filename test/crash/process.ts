/**
 * Starts the app in `child.mjs` as a real process, sends requests to the process, and kills it.
 *
 * `ended` resolves only after all output of the process has been read, so no acknowledgement is missed.
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import type { CrashPointName, QueueCrashPointName, TransactionCrashPointName } from '../../src/std/crash-point.ts'
import { builtDist, type Places, world } from './world.ts'

const childFile = fileURLToPath(new URL('child.mjs', import.meta.url))

/**
 * The longest time without any reply from the process while requests are pending, in milliseconds. After this time, the
 * test fails instead of hanging.
 */
const silentMsMax = 30_000
/** The number of bytes from the end of the process's stderr that are retained for error messages. */
const stderrBytesMax = 16 * 1024

export interface CrashPlace {
  readonly name: CrashPointName | TransactionCrashPointName | QueueCrashPointName
  readonly visit: number
}

export interface ProcessOptions {
  readonly dataDir: string
  readonly dist?: string
  /** The URLs of the databases that are on servers. By default, all databases are SQLite files. */
  readonly places?: Places
  /**
   * The queue that commands pass through. `url` is a server URL or the path of a SQLite file, and `app` is the name of
   * the app. Default: no queue.
   */
  readonly queue?: { readonly url: string; readonly app: string } | undefined
  readonly crashAt?: CrashPlace
  /** The limits of the app, keyed by the names of their environment variables. */
  readonly limits?: Readonly<Record<string, number>>
  /** A wrapper program that runs Node.js, such as strace, followed by the wrapper's arguments. */
  readonly under?: readonly string[]
}

export interface Refusal {
  readonly refused: string
  readonly message: string
}

/** The reply of the process to one request, or 'lost' if the process exited before it replied. */
export type Reply =
  | { readonly outcome: string }
  | {
      readonly error: string
      readonly message: string
      /** The state that the node reports for the command when its outcome is queried after the refusal. */
      readonly known?: string
    }
  | { readonly answer: unknown }
  | 'lost'

export interface ProcessExit {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

interface Pending {
  readonly reply: PromiseWithResolvers<Reply>
  readonly onDurable: () => void
}

export interface Submission {
  readonly command: string
  readonly input: object
  readonly id: string
}

export class AppProcess {
  /**
   * Resolves to 'ready', to the error with which the startup was refused, or to the exit status if the process exited
   * before it reported either.
   */
  readonly started: Promise<'ready' | Refusal | ProcessExit>
  readonly ended: Promise<ProcessExit>
  readonly #process: ChildProcessWithoutNullStreams
  readonly #pending = new Map<number, Pending>()
  /** The number of times that a batch was retried because of a storage error. */
  retries = 0
  /** Fails all pending requests if the process stops replying. Every request and every reply restarts this timer. */
  readonly #replyTimeout = setTimeout(() => {
    for (const { reply } of this.#pending.values()) reply.reject(new Error(`No answer for ${silentMsMax} ms. ${this.#stderr}`))
    this.#pending.clear()
  }, silentMsMax)
  #nextLine: PromiseWithResolvers<void> = Promise.withResolvers()
  #isIgnoringOutput = false
  #next = 1
  #exit: ProcessExit | null = null
  #stderr = ''

  constructor(options: ProcessOptions) {
    const { dist = builtDist, dataDir, places, queue } = options
    const settings = { ...world, dist, dataDir, places, queue }
    const [program = process.execPath, ...before] = [...(options.under ?? []), process.execPath]
    this.#process = spawn(program, [...before, childFile, JSON.stringify(settings)], {
      env: environmentOf(options),
      stdio: ['pipe', 'pipe', 'pipe'],
    })
    const started = Promise.withResolvers<'ready' | Refusal | ProcessExit>()
    const ended = Promise.withResolvers<ProcessExit>()
    this.started = started.promise
    this.ended = ended.promise
    this.#process.stderr.on('data', (text: Buffer) => {
      this.#stderr = (this.#stderr + text.toString()).slice(-stderrBytesMax)
    })
    // Ignore write errors, because the process may exit while a request is being sent.
    this.#process.stdin.on('error', () => undefined)
    createInterface({ input: this.#process.stdout }).on('line', (text) =>
      this.#handleLine(JSON.parse(text) as Record<string, unknown>, started),
    )
    this.#process.on('error', (error) => started.reject(error))
    this.#process.on('close', (code, signal) => {
      this.#exit = { code, signal }
      clearTimeout(this.#replyTimeout)
      for (const { reply } of this.#pending.values()) reply.resolve('lost')
      this.#pending.clear()
      started.resolve(this.#exit)
      ended.resolve(this.#exit)
    })
  }

  /** Starts a process and waits until it is ready. Throws if the startup fails. */
  static async ready(options: ProcessOptions): Promise<AppProcess> {
    const started = new AppProcess(options)
    const startResult = await started.started
    if (startResult !== 'ready') throw new Error(`The process did not start: ${JSON.stringify(startResult)} ${started.stderr}`)
    return started
  }

  /** Starts a process whose startup must be refused, and returns the error code and message. */
  static async refused(options: ProcessOptions): Promise<Refusal> {
    const started = new AppProcess(options)
    const startResult = await started.started
    if (startResult === 'ready' || !('refused' in startResult)) {
      await started.kill()
      throw new Error(`The process was to be refused, but: ${JSON.stringify(startResult)} ${started.stderr}`)
    }
    await started.ended
    return startResult
  }

  get stderr(): string {
    return this.#stderr
  }

  get exit(): ProcessExit | null {
    return this.#exit
  }

  get pid(): number {
    return this.#process.pid ?? 0
  }

  /** Submits a command. Resolves to its outcome, to an error, or to 'lost' if the process exits first. */
  submit(submission: Submission): Promise<Reply> {
    return this.#send({ do: 'submit', ...submission })
  }

  /**
   * Enqueues a command. `durable` resolves to true when the process confirms that the command is persisted, or to false
   * if the request ends without that confirmation.
   */
  enqueue(submission: Submission): { readonly durable: Promise<boolean>; readonly reply: Promise<Reply> } {
    const durable = Promise.withResolvers<boolean>()
    const reply = this.#send({ do: 'enqueue', ...submission }, () => durable.resolve(true))
    void reply.then(() => durable.resolve(false))
    return { durable: durable.promise, reply }
  }

  async request(request: { readonly do: 'redrive' | 'drop' | 'dead' | 'status' | 'stop'; readonly position?: number }): Promise<unknown> {
    const reply = await this.#send(request)
    if (reply !== 'lost' && 'answer' in reply) return reply.answer
    throw new Error(`'${request.do}' was not done: ${JSON.stringify(reply)} ${this.#stderr}`)
  }

  /** Resolves when `condition` is true. The condition is checked whenever the process writes a line. Throws if the process exits first. */
  async until(condition: () => boolean): Promise<void> {
    while (!condition()) {
      if (this.#exit !== null) throw new Error(`The process ended first: ${JSON.stringify(this.#exit)} ${this.#stderr}`)
      await Promise.race([this.#nextLine.promise, this.ended])
      // Let the callers that received a reply record it before the condition is checked again.
      await new Promise(setImmediate)
    }
  }

  async stop(): Promise<ProcessExit> {
    await this.#send({ do: 'stop' })
    return this.ended
  }

  async kill(): Promise<ProcessExit> {
    if (this.#exit === null) this.#process.kill('SIGKILL')
    return this.ended
  }

  /** Discards all further output of the process, as if its machine had lost power. */
  ignoreOutput(): void {
    this.#isIgnoringOutput = true
  }

  /** Pauses the process with SIGSTOP, or resumes it with SIGCONT. */
  signal(name: 'SIGSTOP' | 'SIGCONT'): void {
    this.#process.kill(name)
  }

  async #send(request: object, onDurable: () => void = () => undefined): Promise<Reply> {
    if (this.#exit !== null) return 'lost'
    const n = this.#next++
    const pending = { reply: Promise.withResolvers<Reply>(), onDurable }
    this.#pending.set(n, pending)
    // Send all requests from one turn of the event loop in a single write, so that the first batch of a workload is the same in every run.
    const { stdin } = this.#process
    stdin.cork()
    stdin.write(`${JSON.stringify({ n, ...request })}\n`)
    process.nextTick(() => stdin.uncork())
    this.#replyTimeout.refresh()
    return pending.reply.promise
  }

  #handleLine(line: Record<string, unknown>, started: PromiseWithResolvers<'ready' | Refusal | ProcessExit>): void {
    if (this.#isIgnoringOutput) return
    this.#nextLine.resolve()
    this.#nextLine = Promise.withResolvers()
    if ('retried' in line) {
      this.retries += 1
      return
    }
    this.#replyTimeout.refresh()
    if (line['ready'] === true) return started.resolve('ready')
    if ('refused' in line) return started.resolve(line as unknown as Refusal)
    const pending = this.#pending.get(Number(line['n']))
    if (line['durable'] === true) return pending?.onDurable()
    this.#pending.delete(Number(line['n']))
    pending?.reply.resolve(line as Reply & object)
  }
}

function environmentOf({ crashAt, limits = {} }: ProcessOptions): NodeJS.ProcessEnv {
  const environment: NodeJS.ProcessEnv = {}
  for (const [name, value] of Object.entries(process.env))
    if (!name.startsWith('HEADRACE_') && !name.startsWith('VITEST')) environment[name] = value
  const all: Record<string, number> = {
    HEADRACE_RETRY_BASE_MS: 5,
    HEADRACE_RETRY_MAX_MS: 40,
    HEADRACE_QUEUE_PARTITIONS: 16,
    HEADRACE_EXPECTED_WAIT_MS_MAX: 86_400_000,
    // On a busy machine, the first handler of a new process can exceed the default timeout, and a valid command would fail.
    HEADRACE_HANDLER_TIMEOUT_MS: 10_000,
    ...limits,
  }
  for (const [name, value] of Object.entries(all)) environment[name] = String(value)
  if (crashAt !== undefined) environment['HEADRACE_CRASH_POINT'] = `${crashAt.name}:${crashAt.visit}`
  return environment
}
