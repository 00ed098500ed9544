/** The options of locks, and their validation. Invalid input is rejected here, before it reaches an engine. */
import { checkBoolean, checkNames, checkInteger } from '../../std/options/bounds.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import { lockKeyBytesMax, tokenFloorMax, ttlMsMax, ttlMsMin, waitMsMax } from './contract.ts'
import type { LockClock } from './clock.ts'

const leaseKeysMax = 64

export interface AcquireOptions {
  /**
   * How long the lease lasts if this process dies, in milliseconds. While the process is alive, it extends the lease.
   * Default: the `ttlMs` passed to `createLocks`.
   */
  readonly ttlMs?: number | undefined
  /**
   * The longest time to wait for the lock, in milliseconds. With 0, the call does not wait. Default: the `waitMs`
   * passed to `createLocks`.
   */
  readonly waitMs?: number | undefined
  /** Cancels the wait for the lock. `acquire` then rejects with the signal's reason. */
  readonly signal?: AbortSignal | undefined
  /** An `exclusive` lock has a single holder. A `shared` lock can have any number of holders at the same time. Default: 'exclusive'. */
  readonly mode?: 'exclusive' | 'shared' | undefined
  /**
   * If true, code inside `using(key)` can acquire the same key again, and receives the lease that is already held. If
   * false, such a call is refused. Default: false.
   */
  readonly reentrant?: boolean | undefined
  /**
   * The granted fencing token will be higher than this value. Pass `FencedError.highest` if the engine has lost its
   * data and its clock was set back. Default: 0.
   */
  readonly tokenFloor?: number | undefined
  /** If true, the lease is extended automatically while it is held. Default: true. */
  readonly extend?: boolean | undefined
}

export interface LocksOptions {
  /** The default lease duration, in milliseconds: 50 to 86400000. Default: 10000. */
  readonly ttlMs?: number | undefined
  /** The default time to wait for a lock, in milliseconds: 0 to 86400000. Default: 10000. */
  readonly waitMs?: number | undefined
  /** The maximum number of callers in this process that may wait for locks at the same time. Default: 20000. */
  readonly waitersMax?: number | undefined
  /** The source of monotonic time and timers. Default: the clock and the timers of the process. */
  readonly clock?: LockClock | undefined
  /** The random number source for jitter, which spreads the calls of different processes over time. Default: `Math.random`. */
  readonly random?: (() => number) | undefined
}

export interface AcquireSettings {
  readonly ttlMs: number
  readonly waitMs: number
  readonly signal: AbortSignal | undefined
  readonly shared: boolean
  readonly reentrant: boolean
  readonly tokenFloor: number
  readonly extend: boolean
}

const acquireNames = ['ttlMs', 'waitMs', 'signal', 'mode', 'reentrant', 'tokenFloor', 'extend']
const locksNames = ['ttlMs', 'waitMs', 'waitersMax', 'clock', 'random']

export function checkAcquire(options: AcquireOptions | undefined, defaults: AcquireSettings): AcquireSettings {
  if (options === undefined) return defaults
  checkNames('acquire', options, acquireNames)
  const {
    ttlMs = defaults.ttlMs,
    waitMs = defaults.waitMs,
    signal,
    mode = 'exclusive',
    reentrant = false,
    tokenFloor = 0,
    extend = true,
  } = options
  checkInteger('ttlMs', ttlMs, ttlMsMin, ttlMsMax)
  checkInteger('waitMs', waitMs, 0, waitMsMax)
  checkInteger('tokenFloor', tokenFloor, 0, tokenFloorMax)
  if (mode !== 'exclusive' && mode !== 'shared') throw new HeadraceError('option-invalid', "mode must be 'exclusive' or 'shared'.")
  checkBoolean('reentrant', reentrant)
  checkBoolean('extend', extend)
  return { ttlMs, waitMs, signal, shared: mode === 'shared', reentrant, tokenFloor, extend }
}

export function checkLocks(options: LocksOptions): { readonly defaults: AcquireSettings; readonly waitersMax: number } {
  checkNames('createLocks', options, locksNames)
  const { ttlMs = 10_000, waitMs = 10_000, waitersMax = 20_000 } = options
  checkInteger('ttlMs', ttlMs, ttlMsMin, ttlMsMax)
  checkInteger('waitMs', waitMs, 0, waitMsMax)
  checkInteger('waitersMax', waitersMax, 1, 1_000_000)
  return { defaults: { ttlMs, waitMs, signal: undefined, shared: false, reentrant: false, tokenFloor: 0, extend: true }, waitersMax }
}

/**
 * Validates the keys and returns them sorted. All callers acquire keys in this order, so two callers with the same keys
 * cannot deadlock.
 */
export function checkKeys(keys: string | readonly string[]): readonly string[] {
  if (typeof keys === 'string') {
    checkKey(keys)
    return [keys]
  }
  if (!Array.isArray(keys) || keys.length === 0 || keys.length > leaseKeysMax) {
    throw new HeadraceError(
      'lock-key-invalid',
      `A lease takes 1 to ${leaseKeysMax} keys, not ${Array.isArray(keys) ? keys.length : typeof keys}.`,
    )
  }
  for (const key of keys) checkKey(key)
  return [...new Set<string>(keys)].sort((a, b) => (a < b ? -1 : 1))
}

export function checkKey(key: unknown): asserts key is string {
  const fault = keyFault(key)
  if (fault !== null)
    throw new HeadraceError('lock-key-invalid', `The key of a lock ${fault}. Use a string of 1 to ${lockKeyBytesMax} bytes.`)
}

function keyFault(key: unknown): string | null {
  if (typeof key !== 'string') return `must be a string, not ${typeof key}`
  if (key === '') return 'is empty'
  if (key.length > lockKeyBytesMax || Buffer.byteLength(key) > lockKeyBytesMax) return `is longer than ${lockKeyBytesMax} bytes`
  if (key.includes('\0')) return 'has a zero byte'
  if (/\p{Surrogate}/u.test(key)) return 'has an unpaired surrogate'
  return null
}
