/**
 * Whether a write would go through at this owner, and why not. Each trouble is seen
 * to end without any command: a node that is not ready gets none.
 *
 *   a disk is full      It does not pass in the time that a caller waits: callers are
 *                       refused at once, until a write goes through. A small write may
 *                       fit where no batch does, so a server must also show that it has room.
 *   home refuses        After a batch has met that, a write of its own is tried. So no
 *                       command that fails by its own fault makes a node unready.
 *   a server is away    Home probes each database beside it (`home/servers/server-monitor.ts`).
 *
 * A server beside home stops only the commands that use it. While another command could go
 * through, its trouble is told, but is no `reason`: a balancer would stop that command, too.
 *
 * Whether a home on a server answers, the signs of life of the node tell (`cluster/readiness.ts`).
 */
import type { AnyCommand } from '../../app/command.ts'
import { isCrowded, isOfTemporaryFile, isShutOut } from '../../databases/failure-contract.ts'
import type { Home, ServerHealth } from '../../home/contract.ts'
import type { StorageTrouble } from '../../link/health-contract.ts'
import { Checkup } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { usesDatabase } from '../command.ts'
import { HoldOff } from './probe-backoff.ts'
import { isFatal, isOutage } from '../failures/retry-policy.ts'
import { troubleIn } from './health-metrics.ts'

/** A server that has no connection left for a probe counts as healthy if a batch was written this recently. */
const writtenMsMax = 1_000

type ProbedHome = Pick<Home, 'probe' | 'servers' | 'checkRoom'>

export class Impairment {
  readonly #home: ProbedHome
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #writes: Checkup
  readonly #servers: readonly ServerHealth[]
  readonly #holdOff = new HoldOff()
  /** What callers are refused with for now; null when they are not. */
  #refusal: HeadraceError | null = null
  /** What a disk was found full with, until the servers have shown room. */
  #full: HeadraceError | null = null
  #isDoubted = false
  #failure: HeadraceError | null = null
  #writtenAt = Number.NEGATIVE_INFINITY

  constructor(home: ProbedHome, life: Lifetime, commands: ReadonlyMap<string, AnyCommand>) {
    this.#home = home
    this.#commands = commands
    this.#writes = new Checkup(life, () => this.#tryWrite(), null)
    this.#servers = home.servers ?? []
    for (const server of this.#servers) server.hasRecentWrite = () => performance.now() - this.#writtenAt <= writtenMsMax
  }

  /** What a disk was found full with; null when it has room. */
  get full(): HeadraceError | null {
    return this.#refusal ?? this.#full
  }

  /** What the last write failed with; null when it went through. */
  get failure(): HeadraceError | null {
    return this.#failure
  }

  /** The servers beside home that have not answered for long, or take no writes. */
  get away(): { readonly name: string; readonly reason: string }[] {
    return this.#servers.flatMap(({ name, checkup: { reason } }) => (reason === null ? [] : [{ name, reason }]))
  }

  /** Why no command would go through, in words; null when one would. */
  get reason(): string | null {
    const { full, away: lacking } = this
    if (full !== null) {
      const name = this.#serverOf(full)
      if (name === null) return full.message
      lacking.unshift({ name, reason: full.message })
    }
    const isStopped = (command: AnyCommand): boolean => lacking.some(({ name }) => usesDatabase(command, name))
    const [first] = lacking
    return first !== undefined && [...this.#commands.values()].every(isStopped) ? first.reason : this.#writes.reason
  }

  /** The kinds of all that has lasted, whether or not it stops every command. */
  get troubles(): StorageTrouble[] {
    const checkups = [...this.#servers.map(({ checkup }) => checkup), this.#writes]
    const kinds = checkups.filter(({ reason }) => reason !== null).map(({ error }) => troubleIn(error) ?? 'away')
    return this.full === null ? kinds : ['full', ...kinds]
  }

  /** What a caller of this command is refused with for now; null when it is not. */
  refusalOf(command: string): HeadraceError | null {
    if (this.#refusal === null) return null
    const server = this.#serverOf(this.#refusal)
    return server === null || usesDatabase(this.#commands.get(command) ?? null, server) ? this.#refusal : null
  }

  writeFailed(error: HeadraceError): void {
    this.#failure = error
    if (error.code === 'sql-busy' || isCrowded(error) || isShutOut(error)) this.#isDoubted = true
    for (const server of this.#servers) server.mustWrite = true
    const full = fullDiskIn(error)
    if (full === null) return
    if (full === error) this.#refusal = new HeadraceError(error.code, error.message, { retryAfterMs: 1_000, cause: error })
    if (this.#home.checkRoom === undefined) return
    this.#full = full
    this.#holdOff.failed()
  }

  written(): void {
    this.#failure = null
    this.#refusal = null
    this.#isDoubted = false
    this.#writtenAt = performance.now()
    this.#writes.passed()
    // While a disk is full, home may still keep commands, and other databases apply them.
    if (this.#full === null) this.#holdOff.written()
  }

  /** Finds out whether a disk that was full has room again. Throws what ends the owner. */
  async probe(): Promise<void> {
    try {
      if (this.#refusal !== null) {
        await this.#home.probe()
        this.#refusal = null
      }
    } catch (error) {
      if (isFatal(error) || !HeadraceError.is(error)) throw error
      this.writeFailed(error)
    }
  }

  /** The server beside home that an error, or its cause, is of; null for home, and for a file. */
  #serverOf(error: unknown): string | null {
    if (!HeadraceError.is(error)) return null
    return this.#servers.find(({ name }) => name === error.details?.['database'])?.name ?? this.#serverOf(error.cause)
  }

  async #tryWrite(): Promise<void> {
    if (this.#full !== null) await this.#checkRoom(this.#full)
    if (!this.#isDoubted) return
    // A fatal error needs no handling here, because home also refuses the owner's next call.
    await this.#home.probe()
    this.#isDoubted = false
  }

  async #checkRoom(full: HeadraceError): Promise<void> {
    try {
      await this.#home.checkRoom?.()
    } catch (error) {
      // A server that refuses the question itself cannot tell: the next batch does.
      if (isOutage(error)) return
    }
    if (this.#full === full && this.#holdOff.believes()) this.#full = null
  }
}

/** The error or its cause, when that says that the tables of a database cannot grow; else null. */
function fullDiskIn(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (error.code !== 'disk-full') return fullDiskIn(error.cause)
  return isOfTemporaryFile(error) ? null : error
}
