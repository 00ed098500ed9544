/** What a caller may ask for, and the check of it: bad input ends here, before an engine sees it. */
import { checkBoolean, checkNames, checkInteger } from '../std/options/bounds.ts'
import { HeadraceError } from '../std/errors/errors.ts'
import { lockKeyBytesMax, tokenFloorMax, ttlMsMax, ttlMsMin, waitMsMax } from './contract.ts'
import type { LockClock } from './clock.ts'

/** Keys in one lease. */
const leaseKeysMax = 64

export interface AcquireOptions {
  /** How long the lease lasts if this process dies, in milliseconds. While the process lives it extends it. Default: the ttlMs of the locks. */
  readonly ttlMs?: number | undefined
  /** Longest wait, in milliseconds; 0 does not wait. Default: the waitMs of the locks. */
  readonly waitMs?: number | undefined
  /** Ends the waiting: acquire rejects with the reason of the signal. */
  readonly signal?: AbortSignal | undefined
  /** `exclusive` is alone; any number of `shared` go together. Default: 'exclusive'. */
  readonly mode?: 'exclusive' | 'shared' | undefined
  /** Lets code inside `using(key)` take the key again: it gets the lease that is held. Default: false, it is refused. */
  readonly reentrant?: boolean | undefined
  /** The token must be higher than this: `FencedError.highest`, when the engine has lost its data and its clock. Default: 0. */
  readonly tokenFloor?: number | undefined
  /** Extends the lease while it is held. Default: true. */
  readonly extend?: boolean | undefined
}

export interface LocksOptions {
  /** Default lease of these locks, in milliseconds: 50 to 86400000. Default: 10000. */
  readonly ttlMs?: number | undefined
  /** Default wait of these locks, in milliseconds: 0 to 86400000. Default: 10000. */
  readonly waitMs?: number | undefined
  /** How many callers of this process may wait at once. Default: 20000. */
  readonly waitersMax?: number | undefined
  /** Monotonic time and timers. Default: those of the process. */
  readonly clock?: LockClock | undefined
  /** Spreads the calls of several processes in time. Default: Math.random. */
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

/** Keys in the order in which everybody takes them, so that two callers with the same keys cannot wait for each other. */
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
