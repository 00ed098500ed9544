/**
 * A real process with the app of child.mjs in it: started, asked, and killed.
 *
 * Everything the process said before its end is known when `ended` resolves, so
 * that nothing it acknowledged is missed.
 */
import { type ChildProcessWithoutNullStreams, spawn } from 'node:child_process'
import { createInterface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { type Deferred, deferred } from '../../src/std/async/deferred.ts'
import type { CrashPointName, QueueCrashPointName, TransactionCrashPointName } from '../../src/std/crash-point.ts'
import { builtDist, type Places, world } from './world.ts'

const childFile = fileURLToPath(new URL('child.mjs', import.meta.url))

/** Longest time without any answer of the process while some are due, in milliseconds; past it the test fails instead of hanging. */
const silentMsMax = 30_000
/** How much of the process's standard error is kept for messages. */
const stderrBytesMax = 16 * 1024

export interface CrashPlace {
  readonly name: CrashPointName | TransactionCrashPointName | QueueCrashPointName
  readonly visit: number
}

export interface ProcessOptions {
  readonly dataDir: string
  readonly dist?: string
  /** Databases on servers. Default: none. */
  readonly places?: Places
  /** The queue on a server, or the file, that commands go through, and the app whose they are. Default: none. */
  readonly queue?: { readonly url: string; readonly app: string } | undefined
  readonly crashAt?: CrashPlace
  /** Limits of the app, by the names of their environment variables. */
  readonly limits?: Readonly<Record<string, number>>
  /** A program that runs node, with its arguments: strace. */
  readonly under?: readonly string[]
}

export interface Refusal {
  readonly refused: string
  readonly message: string
}

/** What the process answered to one request; 'lost' when it ended first. */
export type Reply =
  | { readonly outcome: string }
  | {
      readonly error: string
      readonly message: string
      /** What the node says of the command when asked for its outcome after the refusal. */
      readonly known?: string
    }
  | { readonly answer: unknown }
  | 'lost'

export interface ProcessExit {
  readonly code: number | null
  readonly signal: NodeJS.Signals | null
}

interface Pending {
  readonly reply: Deferred<Reply>
  readonly onDurable: () => void
}

export interface Submission {
  readonly command: string
  readonly input: object
  readonly id: string
}

export class AppProcess {
  /** 'ready', the refusal to start, or how it ended before it could say. */
  readonly started: Promise<'ready' | Refusal | ProcessExit>
  readonly ended: Promise<ProcessExit>
  readonly #process: ChildProcessWithoutNullStreams
  readonly #pending = new Map<number, Pending>()
  /** How often a batch was tried again because of the storage. */
  retries = 0
  /** Begins anew with every request and every answer. */
  readonly #replyTimeout = setTimeout(() => {
    for (const { reply } of this.#pending.values()) reply.reject(new Error(`No answer for ${silentMsMax} ms. ${this.#stderr}`))
    this.#pending.clear()
  }, silentMsMax)
  #nextLine: Deferred<void> = deferred()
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
    const started = deferred<'ready' | Refusal | ProcessExit>()
    const ended = deferred<ProcessExit>()
    this.started = started.promise
    this.ended = ended.promise
    this.#process.stderr.on('data', (text: Buffer) => {
      this.#stderr = (this.#stderr + text.toString()).slice(-stderrBytesMax)
    })
    // The process may be gone while a request is on its way to it.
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

  /** Starts a process and waits until it is ready. Throws when it is not. */
  static async ready(options: ProcessOptions): Promise<AppProcess> {
    const started = new AppProcess(options)
    const startResult = await started.started
    if (startResult !== 'ready') throw new Error(`The process did not start: ${JSON.stringify(startResult)} ${started.stderr}`)
    return started
  }

  /** Starts a process that must refuse to start, and returns its words. */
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

  /** The outcome of a command, or why there is none. */
  submit(submission: Submission): Promise<Reply> {
    return this.#send({ do: 'submit', ...submission })
  }

  /** `durable` resolves true when the process said that the command is safe, false when it never did. */
  enqueue(submission: Submission): { readonly durable: Promise<boolean>; readonly reply: Promise<Reply> } {
    const durable = deferred<boolean>()
    const reply = this.#send({ do: 'enqueue', ...submission }, () => durable.resolve(true))
    void reply.then(() => durable.resolve(false))
    return { durable: durable.promise, reply }
  }

  async request(request: { readonly do: 'redrive' | 'drop' | 'dead' | 'status' | 'stop'; readonly position?: number }): Promise<unknown> {
    const reply = await this.#send(request)
    if (reply !== 'lost' && 'answer' in reply) return reply.answer
    throw new Error(`'${request.do}' was not done: ${JSON.stringify(reply)} ${this.#stderr}`)
  }

  /** Resolves once it is so, asked whenever the process has said something. Throws when it ends before. */
  async until(condition: () => boolean): Promise<void> {
    while (!condition()) {
      if (this.#exit !== null) throw new Error(`The process ended first: ${JSON.stringify(this.#exit)} ${this.#stderr}`)
      await Promise.race([this.#nextLine.promise, this.ended])
      // Those who were answered take note of it first.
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

  /** Hears nothing that the process says from now on, as when the machine that it runs on is gone. */
  ignoreOutput(): void {
    this.#isIgnoringOutput = true
  }

  /** Stops the process where it stands, and lets it go on. */
  signal(name: 'SIGSTOP' | 'SIGCONT'): void {
    this.#process.kill(name)
  }

  async #send(request: object, onDurable: () => void = () => undefined): Promise<Reply> {
    if (this.#exit !== null) return 'lost'
    const n = this.#next++
    const pending = { reply: deferred<Reply>(), onDurable }
    this.#pending.set(n, pending)
    // What is asked in one turn arrives in one piece, so that the first batch of a load is the same each time.
    const { stdin } = this.#process
    stdin.cork()
    stdin.write(`${JSON.stringify({ n, ...request })}\n`)
    process.nextTick(() => stdin.uncork())
    this.#replyTimeout.refresh()
    return pending.reply.promise
  }

  #handleLine(line: Record<string, unknown>, started: Deferred<'ready' | Refusal | ProcessExit>): void {
    if (this.#isIgnoringOutput) return
    this.#nextLine.resolve()
    this.#nextLine = deferred()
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
    // On a busy machine, the first handler of a new process can exceed the default, and a healthy command would fail.
    HEADRACE_HANDLER_TIMEOUT_MS: 10_000,
    ...limits,
  }
  for (const [name, value] of Object.entries(all)) environment[name] = String(value)
  if (crashAt !== undefined) environment['HEADRACE_CRASH_POINT'] = `${crashAt.name}:${crashAt.visit}`
  return environment
}
