/**
 * The owner's end of one performer process, from its start to its exit.
 *
 * A call *overruns* if its code goes on after its timeout. Only the end of the process can end that code. So a long
 * overrun *retires* the process: it gets no more calls, and stops when its other calls have ended.
 */
import type { ChildProcess } from 'node:child_process'
import { cleanUpMsMax, type PerformCall, type PerformEnd, type PerformHost } from '../link/perform-contract.ts'
import { deserializeError, serializeError } from '../link/protocol.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { errorMessage } from '../std/errors/thrown-values.ts'
import { forkBundled, type ToChild, type ToParent } from './child-supervisor.ts'
import type { LaunchConfig } from './launch-config.ts'
import { type FromPerformer, groupedSender, performerTickMs, type ToPerformer } from './performer-messages.ts'

const loadMsMax = 60_000
/** How long a call may overrun before it retires its process. */
const overrunMsMax = 10_000

/** How a call has ended, or why its process has ended first. */
export type CallResult = { readonly end: PerformEnd; readonly wasBlocked: boolean } | { readonly end: null; readonly exit: string }

export interface PerformerOptions {
  readonly config: LaunchConfig
  readonly warn: (message: string) => void
  readonly mayRetire: () => boolean
}

export class PerformerProcess {
  /** Resolves with true when the process has loaded the app, or with false if it has ended first. */
  readonly ready: Promise<boolean>
  /** How long the event loop of the process may be blocked before the process is killed. */
  blockedMsMax = loadMsMax
  isRetired = false
  readonly #options: PerformerOptions
  readonly #ready = Promise.withResolvers<boolean>()
  readonly #calls = new Map<number, { readonly result: PromiseWithResolvers<CallResult>; readonly host: PerformHost }>()
  readonly #overruns = new Map<number, { readonly returned: PromiseWithResolvers<void>; readonly since: number }>()
  readonly #ended = Promise.withResolvers<void>()
  readonly #lifetime = new Lifetime()
  readonly #send = groupedSender<ToPerformer>((messages) => this.#write({ kind: 'messages', messages }))
  #child: ChildProcess | null = null
  #lastCall = 0
  #silentMs = 0
  #exit = ''
  #isStopping = false

  constructor(options: PerformerOptions) {
    this.#options = options
    this.ready = this.#ready.promise
    // Count this process's own timer ticks instead of the time, so that a pause of the owner is not blamed on the performer.
    this.#lifetime.every(performerTickMs, 'idle', () => {
      this.#silentMs += performerTickMs
      if (this.#silentMs > this.blockedMsMax) this.#fail('hung and was killed')
      else this.#checkOverruns()
    })
    try {
      this.#child = forkBundled('performer-main')
        .on('message', (message: ToParent | { readonly kind: 'messages'; readonly messages: FromPerformer[] }) => this.#receive(message))
        .on('exit', (code, signal) => this.#fail(signal === null ? `exited with code ${code}` : `was terminated by ${signal}`))
        .on('error', (error) => this.#fail(`failed: ${errorMessage(error)}`))
    } catch (error) {
      this.#fail(`cannot be started: ${errorMessage(error)}`)
    }
  }

  get hasEnded(): boolean {
    return this.#lifetime.isClosed
  }

  get takesCalls(): boolean {
    return !this.hasEnded && !this.isRetired && !this.#isStopping
  }

  get isFresh(): boolean {
    return this.#lastCall === 0
  }

  /** The process must be ready. Never rejects. */
  call(call: PerformCall, host: PerformHost): Promise<CallResult> {
    if (this.hasEnded) return Promise.resolve({ end: null, exit: this.#exit })
    const result = Promise.withResolvers<CallResult>()
    this.#calls.set(++this.#lastCall, { result, host })
    this.#send({ kind: 'call', number: this.#lastCall, call })
    return result.promise
  }

  /** Aborts the running calls, and ends the process when they have returned, or after `cleanUpMsMax`. Resolves when it has ended. */
  stop(): Promise<void> {
    if (this.#isStopping) return this.#ended.promise
    this.#isStopping = true
    this.#write({ kind: 'stop' } satisfies ToChild<LaunchConfig>)
    if (this.#calls.size + this.#overruns.size === 0) this.#end('was stopped')
    else this.#lifetime.after(cleanUpMsMax, 'busy', () => this.#end('was stopped'))
    return this.#ended.promise
  }

  #checkOverruns(): void {
    const [oldest] = this.#overruns.values()
    if (this.takesCalls && oldest !== undefined && performance.now() - oldest.since > overrunMsMax && this.#options.mayRetire()) {
      this.isRetired = true
      this.#options.warn('A call of perform ignores its signal, and goes on after its timeout. Its process is replaced.')
    }
    if (this.isRetired && this.#calls.size === 0) detach(this.stop())
  }

  /** Kills the process. `exit` is the reason that its running calls get. */
  #end(exit: string): void {
    if (this.hasEnded) return
    this.#exit = exit
    this.#lifetime.end()
    this.#child?.kill('SIGKILL')
    this.#ready.resolve(false)
    this.#ended.resolve()
    for (const { result } of this.#calls.values()) result.resolve({ end: null, exit })
    for (const { returned } of this.#overruns.values()) returned.resolve()
    this.#calls.clear()
    this.#overruns.clear()
  }

  #fail(exit: string): void {
    if (!this.hasEnded && !this.#isStopping) this.#options.warn(`The process that calls perform ${exit}.`)
    this.#end(exit)
  }

  #write(message: object): void {
    // A failed write is followed by the 'exit' event, which gives a better reason.
    if (!this.hasEnded) this.#child?.send(message, () => undefined)
  }

  #receive(message: ToParent | { readonly kind: 'messages'; readonly messages: readonly FromPerformer[] }): void {
    this.#silentMs = 0
    if (message.kind === 'here') this.#write({ kind: 'start', config: this.#options.config } satisfies ToChild<LaunchConfig>)
    else if (message.kind === 'ready') this.#ready.resolve(true)
    else if (message.kind === 'failed') this.#fail(`cannot load the app: ${deserializeError(message.error).message}`)
    else if (message.kind === 'log') process.send?.(message)
    else if (message.kind === 'messages') for (const each of message.messages) this.#handle(each)
  }

  #handle(message: FromPerformer): void {
    if (message.kind === 'end') {
      const { number, end, wasBlocked, overruns } = message
      const call = this.#calls.get(number)
      if (call === undefined) return
      if (overruns) this.#overruns.set(number, { returned: Promise.withResolvers(), since: performance.now() })
      call.result.resolve({ end: { ...end, overrun: this.#overruns.get(number)?.returned.promise }, wasBlocked })
      this.#calls.delete(number)
    } else if (message.kind === 'returned') {
      this.#overruns.get(message.number)?.returned.resolve()
      this.#overruns.delete(message.number)
    } else if (message.kind === 'query') {
      const { number } = message
      const asked = this.#calls.get(message.call)?.host.ask(message.message) ?? Promise.reject(new Error('The call of perform has ended.'))
      asked.then(
        (result) => this.#send({ kind: 'result', number, result }),
        (error: unknown) => this.#send({ kind: 'result', number, error: serializeError(error) }),
      )
    }
  }
}
