/**
 * Whether a write would go through at this owner, and why not. Each trouble is seen
 * to end without any command: a node that is not ready gets none.
 *
 *   a disk is full      It does not pass in the time that a caller waits: callers are
 *                       refused at once, until a write goes through. A small write may
 *                       fit where no batch does, so a server must also show that it has room.
 *   home refuses        After a batch has met that, a write of its own is tried. So no
 *                       command that fails by its own fault makes a node unready.
 *   a server is away    Each database beside home is asked all the time.
 *
 * Whether a home on a server answers, the signs of life of the node tell (`nodes/readiness.ts`).
 */
import { isCrowded, isShutOut } from '../databases/failure-contract.ts'
import type { Home } from '../home/contract.ts'
import type { StorageTrouble } from '../link/vitals-contract.ts'
import { Checkup } from '../std/checkup.ts'
import { HeadraceError } from '../std/errors.ts'
import type { Lifetime } from '../std/lifetime.ts'
import { isFatal, isOfTemporaryFile, isOutage } from './judgement.ts'
import { troubleIn } from './vitals.ts'

/** A server that has no connection for a question still serves batches if one has ended within so many milliseconds. */
const writtenMsMax = 1_000

type ProbedHome = Pick<Home, 'probe' | 'servers' | 'reach' | 'checkRoom'>

export class Impairment {
  /** What callers are refused with for now; null when they are not. */
  refusal: HeadraceError | null = null
  readonly #home: ProbedHome
  readonly #writes: Checkup
  readonly #servers: readonly Checkup[]
  /** What a disk was found full with, until the servers have shown room. */
  #full: HeadraceError | null = null
  #isDoubted = false
  /** Of the last write, or question to a server, that has failed. */
  #met: StorageTrouble | null = null
  #writtenAt = Number.NEGATIVE_INFINITY

  constructor(home: ProbedHome, life: Lifetime) {
    this.#home = home
    this.#writes = new Checkup(life, () => this.#tryWrite(), null)
    this.#servers = (home.servers ?? []).map(
      (name) => new Checkup(life, () => this.#reach(name), `The database '${name}' does not answer.`),
    )
  }

  /** What a disk was found full with; null when it has room. */
  get full(): HeadraceError | null {
    return this.refusal ?? this.#full
  }

  /** Why a write would not go through, in words; null when it would. */
  get reason(): string | null {
    return this.full?.message ?? this.#servers.find(({ reason }) => reason !== null)?.reason ?? this.#writes.reason
  }

  /** The kind of `reason`. */
  get trouble(): StorageTrouble | null {
    if (this.reason === null) return null
    return (this.refusal ?? this.#full) !== null ? 'full' : (this.#met ?? 'away')
  }

  writeFailed(error: HeadraceError): void {
    this.#met = troubleIn(error)
    if (error.code === 'sql-busy' || isCrowded(error) || isShutOut(error)) this.#isDoubted = true
    const full = fullDiskIn(error)
    if (full === null) return
    if (full === error) this.refusal = new HeadraceError(error.code, error.message, { retryAfterMs: 1_000, cause: error })
    if (this.#home.checkRoom !== undefined) this.#full = full
  }

  written(): void {
    this.refusal = null
    this.#isDoubted = false
    this.#writtenAt = performance.now()
    this.#writes.passed()
    if (this.reason === null) this.#met = null
  }

  /** Finds out whether a disk that was full has room again. Throws what ends the owner. */
  async probe(): Promise<void> {
    try {
      if (this.refusal !== null) {
        await this.#home.probe()
        this.refusal = null
      }
    } catch (error) {
      if (isFatal(error) || !HeadraceError.is(error)) throw error
      this.writeFailed(error)
    }
  }

  async #tryWrite(): Promise<void> {
    if (this.#full !== null) await this.#checkRoom(this.#full)
    if (!this.#isDoubted) return
    // After what ends an owner, home refuses its next call too.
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
    if (this.#full === full) this.#full = null
  }

  async #reach(name: string): Promise<void> {
    try {
      await this.#home.reach?.(name)
    } catch (error) {
      this.#met = troubleIn(error)
      if (!isCrowded(error) || performance.now() - this.#writtenAt > writtenMsMax) throw error
    }
  }
}

/** The error or its cause, when that says that the tables of a database cannot grow; else null. */
function fullDiskIn(error: unknown): HeadraceError | null {
  if (!HeadraceError.is(error)) return null
  if (error.code !== 'disk-full') return fullDiskIn(error.cause)
  return isOfTemporaryFile(error) ? null : error
}
