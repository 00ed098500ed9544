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
import { isOutOfConnections, isTemporaryFileError, isConnectionRejected } from '../../databases/failure-contract.ts'
import type { Home, ServerHealth } from '../../home/contract.ts'
import type { StorageFault } from '../../link/health-contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { usesDatabase } from '../command.ts'
import { ProbeBackoff } from './probe-backoff.ts'
import { isFatal, isOutage } from '../failures/retry-policy.ts'
import { storageFaultOf } from './health-metrics.ts'

/** A server that has no connection left for a probe counts as healthy if a batch was written this recently. */
const writtenMsMax = 1_000

type ProbedHome = Pick<Home, 'probe' | 'servers' | 'checkCapacity'>

export class WriteHealth {
  readonly #home: ProbedHome
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #writeProbe: HealthProbe
  readonly #servers: readonly ServerHealth[]
  readonly #probeBackoff = new ProbeBackoff()
  /** What callers are refused with for now; null when they are not. */
  #refusal: HeadraceError | null = null
  /** What a disk was found full with, until the servers have shown room. */
  #diskFullError: HeadraceError | null = null
  #needsProbeWrite = false
  #failure: HeadraceError | null = null
  #writtenAt = Number.NEGATIVE_INFINITY

  constructor(home: ProbedHome, lifetime: Lifetime, commands: ReadonlyMap<string, AnyCommand>) {
    this.#home = home
    this.#commands = commands
    this.#writeProbe = new HealthProbe(lifetime, () => this.#probeWrite(), null)
    this.#servers = home.servers ?? []
    for (const server of this.#servers) server.hasRecentWrite = () => performance.now() - this.#writtenAt <= writtenMsMax
  }

  /** What a disk was found full with; null when it has room. */
  get diskFullError(): HeadraceError | null {
    return this.#refusal ?? this.#diskFullError
  }

  /** What the last write failed with; null when it went through. */
  get failure(): HeadraceError | null {
    return this.#failure
  }

  /** The servers beside home that have not answered for long, or take no writes. */
  get unavailableServers(): { readonly name: string; readonly reason: string }[] {
    return this.#servers.flatMap(({ name, healthProbe: { reason } }) => (reason === null ? [] : [{ name, reason }]))
  }

  /** Why no command would go through, in words; null when one would. */
  get reason(): string | null {
    const { diskFullError, unavailableServers: unavailable } = this
    if (diskFullError !== null) {
      const name = this.#serverOf(diskFullError)
      if (name === null) return diskFullError.message
      unavailable.unshift({ name, reason: diskFullError.message })
    }
    const isStopped = (command: AnyCommand): boolean => unavailable.some(({ name }) => usesDatabase(command, name))
    const [first] = unavailable
    return first !== undefined && [...this.#commands.values()].every(isStopped) ? first.reason : this.#writeProbe.reason
  }

  /** The kinds of all that has lasted, whether or not it stops every command. */
  get faults(): StorageFault[] {
    const probes = [...this.#servers.map(({ healthProbe }) => healthProbe), this.#writeProbe]
    const kinds = probes.filter(({ reason }) => reason !== null).map(({ error }) => storageFaultOf(error) ?? 'away')
    return this.diskFullError === null ? kinds : ['full', ...kinds]
  }

  /** What a caller of this command is refused with for now; null when it is not. */
  refusalOf(command: string): HeadraceError | null {
    if (this.#refusal === null) return null
    const server = this.#serverOf(this.#refusal)
    return server === null || usesDatabase(this.#commands.get(command) ?? null, server) ? this.#refusal : null
  }

  recordFailure(error: HeadraceError): void {
    this.#failure = error
    if (error.code === 'sql-busy' || isOutOfConnections(error) || isConnectionRejected(error)) this.#needsProbeWrite = true
    for (const server of this.#servers) server.mustWrite = true
    const full = diskFullErrorOf(error)
    if (full === null) return
    if (full === error) this.#refusal = new HeadraceError(error.code, error.message, { retryAfterMs: 1_000, cause: error })
    if (this.#home.checkCapacity === undefined) return
    this.#diskFullError = full
    this.#probeBackoff.recordFailure()
  }

  recordWrite(): void {
    this.#failure = null
    this.#refusal = null
    this.#needsProbeWrite = false
    this.#writtenAt = performance.now()
    this.#writeProbe.markHealthy()
    // While a disk is full, home may still keep commands, and other databases apply them.
    if (this.#diskFullError === null) this.#probeBackoff.recordWrite()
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
      this.recordFailure(error)
    }
  }

  /** The server beside home that an error, or its cause, is of; null for home, and for a file. */
  #serverOf(error: unknown): string | null {
    if (!HeadraceError.is(error)) return null
    return this.#servers.find(({ name }) => name === error.details?.['database'])?.name ?? this.#serverOf(error.cause)
  }

  async #probeWrite(): Promise<void> {
    if (this.#diskFullError !== null) await this.#checkDiskSpace(this.#diskFullError)
    if (!this.#needsProbeWrite) return
    // A fatal error needs no handling here, because home also refuses the owner's next call.
    await this.#home.probe()
    this.#needsProbeWrite = false
  }

  async #checkDiskSpace(full: HeadraceError): Promise<void> {
    try {
      await this.#home.checkCapacity?.()
    } catch (error) {
      // A server that refuses the question itself cannot tell: the next batch does.
      if (isOutage(error)) return
    }
    if (this.#diskFullError === full && this.#probeBackoff.acceptsProbe()) this.#diskFullError = null
  }
}

/** The error or its cause, when that says that the tables of a database cannot grow; else null. */
function diskFullErrorOf(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (error.code !== 'disk-full') return diskFullErrorOf(error.cause)
  return isTemporaryFileError(error) ? null : error
}
