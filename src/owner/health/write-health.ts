/**
 * Tracks whether this owner can write, and if not, why. Recovery from each problem is detected without a command,
 * because an unready node receives no commands.
 *
 *   A disk is full.            The disk will not be freed while a caller waits, so callers are refused
 *                              immediately until a write succeeds. A small write may fit where a batch
 *                              does not, so a server must also report free space.
 *   Home refuses writes.       After a batch has failed this way, a separate probe write is attempted. A
 *                              command that fails by its own fault therefore never makes a node unready.
 *   A server is unavailable.   Home probes each of the other databases (`home/servers/server-monitor.ts`).
 *
 * A server other than home affects only the commands that use it. As long as any other command could succeed, the
 * server's problem is reported but does not set `reason`. Otherwise a balancer would stop sending those other commands
 * too.
 *
 * The node's heartbeats, and not this file, detect whether a home on a server responds (`cluster/node-readiness.ts`).
 */
import type { AnyCommand } from '../../app/command.ts'
import { isOutOfConnections, isTemporaryFileError, isConnectionRejected } from '../../databases/failure-contract.ts'
import type { Home, ServerHealth } from '../../home/contract.ts'
import type { StorageFault } from '../../link/health-contract.ts'
import { HealthProbe } from '../../std/async/health-probe.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Lifetime } from '../../std/async/lifetime.ts'
import { usesDatabase } from '../command-state.ts'
import { ProbeBackoff } from './probe-backoff.ts'
import { isFatal, isOutage } from '../failures/retry-policy.ts'

/** If a probe finds no free connection, the server still counts as healthy if a batch was written within this time. */
const writtenMsMax = 1_000

type ProbedHome = Pick<Home, 'probe' | 'servers' | 'checkCapacity'>

export class WriteHealth {
  readonly #home: ProbedHome
  readonly #commands: ReadonlyMap<string, AnyCommand>
  readonly #writeProbe: HealthProbe
  readonly #servers: readonly ServerHealth[]
  readonly #probeBackoff = new ProbeBackoff()
  #refusal: HeadraceError | null = null
  /** Cleared when the database servers report free space. */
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

  get diskFullError(): HeadraceError | null {
    return this.#refusal ?? this.#diskFullError
  }

  /** Null if the last write succeeded. */
  get failure(): HeadraceError | null {
    return this.#failure
  }

  /** The servers other than home that have been unresponsive for a sustained period, or that accept no writes. */
  get unavailableServers(): { readonly name: string; readonly reason: string }[] {
    return this.#servers.flatMap(({ name, healthProbe: { reason } }) => (reason === null ? [] : [{ name, reason }]))
  }

  /** Null if at least one command can succeed. */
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

  /** The kinds of all sustained storage faults, including faults that affect only some commands. */
  get faults(): StorageFault[] {
    const probes = [...this.#servers.map(({ healthProbe }) => healthProbe), this.#writeProbe]
    const kinds = probes.filter(({ reason }) => reason !== null).map(({ error }) => storageFaultOf(error) ?? 'away')
    return this.diskFullError === null ? kinds : ['full', ...kinds]
  }

  /** Returns null if callers of this command are not refused. */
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
    // A successful write does not prove that a full disk has recovered. While one disk is full, home may still be able to store
    // commands, and other databases to apply them.
    if (this.#diskFullError === null) this.#probeBackoff.recordWrite()
  }

  /** Checks whether a full disk has free space again. Throws errors that are fatal to the owner. */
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

  /** Returns null if the error or its cause came from home or from a SQLite file. */
  #serverOf(error: unknown): string | null {
    if (!HeadraceError.is(error)) return null
    return this.#servers.find(({ name }) => name === error.details?.['database'])?.name ?? this.#serverOf(error.cause)
  }

  async #probeWrite(): Promise<void> {
    if (this.#diskFullError !== null) await this.#checkDiskSpace(this.#diskFullError)
    if (!this.#needsProbeWrite) return
    // A fatal error from this test write needs no handling here, because home also refuses the owner's next call.
    await this.#home.probe()
    this.#needsProbeWrite = false
  }

  async #checkDiskSpace(full: HeadraceError): Promise<void> {
    try {
      await this.#home.checkCapacity?.()
    } catch (error) {
      // A server that refuses the free-space query itself passes the probe. The next batch shows whether the disk is still full.
      if (isOutage(error)) return
    }
    if (this.#diskFullError === full && this.#probeBackoff.acceptsProbe()) this.#diskFullError = null
  }
}

function diskFullErrorOf(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (error.code !== 'disk-full') return diskFullErrorOf(error.cause)
  return isTemporaryFileError(error) ? null : error
}

/** Looks at the cause too. Returns null if the error affects only one command or transaction. */
export function storageFaultOf(error: unknown): StorageFault | null {
  if (!HeadraceError.is(error)) return null
  if (isOutOfConnections(error)) return 'crowded'
  if (error.code === 'disk-full') return isTemporaryFileError(error) ? null : 'full'
  if (error.code === 'sql-busy') return 'locked'
  return storageFaultOf(error.cause) ?? (error.code === 'engine-unavailable' ? 'away' : null)
}
