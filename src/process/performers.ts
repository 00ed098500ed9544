/**
 * Runs the calls of `perform` in child processes of the owner, so that a call that hangs, exits or exhausts the memory
 * delays no command.
 *
 * All calls share one process. If that process ends, it is unknown which call was the cause, so none of them has
 * failed. Each command then repeats its calls one at a time in a process of its own, while new calls go to a new shared
 * process. A call that times out while the event loop of the shared process was blocked is repeated in the same way. A
 * call loses an attempt for the end of a process only if no other call has ever run in that process.
 *
 * A node may run many partitions, and each process costs as much memory as an owner. So the shared process of a partition
 * starts with the first call, and stops when no call has needed it for a while.
 */
import type { Definition } from '../app/definition.ts'
import { performLimitsOf } from '../app/perform.ts'
import type { PerformCall, PerformEnd, PerformHost, PerformRunner } from '../link/perform-contract.ts'
import { backoffMs, pause } from '../std/async/backoff.ts'
import { detach } from '../std/async/detach.ts'
import { Lifetime } from '../std/async/lifetime.ts'
import { Semaphore } from '../std/async/semaphore.ts'
import { notify } from '../std/diagnostics.ts'
import type { LaunchConfig } from './launch-config.ts'
import { type CallResult, PerformerProcess } from './performer-process.ts'

/** How long the event loop of the shared process may be blocked. */
const sharedBlockedMsMax = 5_000
/** A call that runs alone may block the event loop for its timeout and this much longer. */
const aloneSlackMs = 1_000
/** The bounds of the delay before a process that could not load the app is started again. */
const restartBaseMs = 200
const restartMaxMs = 5_000
/** How long the shared process outlives the last call, unless it is kept warm. */
export const idleMsMax = 20_000

/** The name of the process that all commands share. Any other process has the name of its command. */
const shared = ''

/** The calls of one command that run alone. */
interface Isolation {
  readonly lock: Semaphore
  waiting: number
  /** True if the latest such call has ended its process. New calls of the command then stay out of the shared process. */
  isCrashing: boolean
}

const stopped: PerformEnd = { failure: { code: 'stopping', message: 'The owner has stopped.' } }

/** False if other code in the same process may have made the call fail. */
const isConclusive = (result: CallResult): boolean =>
  result.end !== null && !(result.wasBlocked && result.end.failure?.code === 'handler-timeout')

export class Performers {
  readonly #definition: Definition
  readonly #config: LaunchConfig
  readonly #processes = new Map<string, PerformerProcess>()
  /** The last process that was replaced because it had retired. Only one such process may exist at a time. */
  #retired: PerformerProcess | null = null
  readonly #isolations = new Map<string, Isolation>()
  /** The signal of the current term as the owner. A node can be the owner several times. */
  #term: AbortSignal | null = null
  readonly #lifetime = new Lifetime()
  #isKeptWarm = false
  /** Includes the calls that wait for a process or for their turn. */
  #callCount = 0
  #cancelIdleStop: (() => void) | null = null

  constructor(definition: Definition, config: LaunchConfig) {
    this.#definition = definition
    this.#config = config
  }

  /** Starts the shared process and keeps it while it is idle, so that no call waits for the app to load. */
  keepWarm(): void {
    this.#isKeptWarm = true
    if ([...this.#definition.commands.values()].some(({ perform }) => perform !== undefined)) this.#processOf(shared)
  }

  readonly run: PerformRunner = async (call, host) => {
    this.#callCount += 1
    this.#cancelIdleStop?.()
    try {
      return await this.#run(call, host)
    } finally {
      if (--this.#callCount === 0 && !this.#isKeptWarm)
        this.#cancelIdleStop = this.#lifetime.after(idleMsMax, 'idle', () => this.#processes.get(shared)?.stop())
    }
  }

  async #run(call: PerformCall, host: PerformHost): Promise<PerformEnd> {
    if (this.#term !== host.signal) {
      this.#term = host.signal
      // The next owner repeats the running calls, so they must not go on here.
      host.signal.addEventListener('abort', () => this.#stopAll(), { once: true })
    }
    let { isSuspect } = call
    while (!host.signal.aborted) {
      if (isSuspect || this.#isolations.get(call.command)?.isCrashing === true) {
        const end = await this.#runAlone(call, host, isSuspect)
        if (end !== null) return end
        continue
      }
      const performer = await this.#readyProcess(shared, host)
      if (performer === null) break
      performer.blockedMsMax = sharedBlockedMsMax
      const result = await performer.call(call, host)
      if (result.end !== null && isConclusive(result)) return result.end
      await result.end?.overrun
      isSuspect = true
    }
    return stopped
  }

  /** Resolves with null if the call no longer needs to run alone when its turn comes. */
  async #runAlone(call: PerformCall, host: PerformHost, isSuspect: boolean): Promise<PerformEnd | null> {
    const { command } = call
    const isolation = this.#isolations.getOrInsertComputed(command, () => ({ lock: new Semaphore(1), waiting: 0, isCrashing: false }))
    isolation.waiting += 1
    await isolation.lock.acquire()
    try {
      const result = isSuspect || isolation.isCrashing ? await this.#callAlone(call, host) : null
      if (result === null) return null
      if (result.end === null) {
        if (!call.isSuspect && !host.signal.aborted) isolation.isCrashing = true
        return { failure: { code: 'perform-died', message: `The process ${result.exit} while perform of command '${command}' ran alone.` } }
      }
      isolation.isCrashing = false
      return result.end
    } finally {
      if (--isolation.waiting === 0) detach(this.#processes.get(command)?.stop())
      isolation.lock.release()
    }
  }

  /** Resolves with null once the owner has stopped. The caller must hold the lock. */
  async #callAlone(call: PerformCall, host: PerformHost): Promise<CallResult | null> {
    const { timeoutMs } = performLimitsOf(call.command, this.#definition.commands.get(call.command)?.options.performOptions)
    for (;;) {
      const performer = await this.#readyProcess(call.command, host)
      if (performer === null) return null
      const { isFresh } = performer
      performer.blockedMsMax = timeoutMs + aloneSlackMs
      const result = await performer.call(call, host)
      // A call that has timed out may still be running, and must not harm the next call.
      if (result.end?.failure?.code === 'handler-timeout') await performer.stop()
      // An earlier call may have left the cause behind, such as a timer that throws, or a memory leak.
      if (isFresh || isConclusive(result)) return result
    }
  }

  /** Resolves with a process that has loaded the app, when the call has its turn. Resolves with null once `signal` has aborted. */
  async #readyProcess(name: string, { signal, awaitTurn }: PerformHost): Promise<PerformerProcess | null> {
    for (let attempt = 0; !signal.aborted; attempt++) {
      const performer = this.#processOf(name)
      if (await performer.ready) await awaitTurn?.()
      if (performer.takesCalls) return performer
      await pause(
        backoffMs(attempt, restartBaseMs, restartMaxMs, () => 1),
        signal,
      )
    }
    return null
  }

  #processOf(name: string): PerformerProcess {
    let performer = this.#processes.get(name)
    if (performer?.takesCalls !== true) {
      if (performer?.isRetired === true) this.#retired = performer
      const warn = (message: string): void => notify(this.#definition.name, 'warn', message)
      performer = new PerformerProcess({ config: this.#config, warn, mayRetire: () => this.#retired?.hasEnded !== false })
      this.#processes.set(name, performer)
    }
    return performer
  }

  #stopAll(): void {
    for (const performer of [...this.#processes.values(), this.#retired]) detach(performer?.stop())
  }
}
