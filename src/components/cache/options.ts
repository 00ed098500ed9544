/**
 * The options of the cache. A single definition gives each option's type, default, bounds and documentation. An unknown
 * option is rejected with an error that suggests the most similar known name.
 */
import { checkBounds, checkNames, checkInteger, numberOption as whole } from '../../std/options/bounds.ts'
import type { Optional } from '../../std/options/optional-members-type.ts'
import { type CacheBus, type CacheStore, floorKeepMsDefault } from './contract.ts'
import { HeadraceError } from '../../std/errors/errors.ts'
import type { Serializer } from './l2/codec.ts'

const yearMs = 365 * 24 * 3_600_000

/** The numeric options of a get. A namespace can set them as defaults for all of its gets. */
export const getTable = Object.freeze({
  ttlMs: whole(60_000, 1, yearMs, 'How long a value is fresh.'),
  negativeTtlMs: whole(1_000, 0, yearMs, 'How long an empty result (null or undefined) is fresh. With 0, empty results are not cached.'),
  staleMs: whole(0, 0, yearMs, 'How long after its TTL a value is served while it is reloaded (stale-while-revalidate).'),
  staleIfErrorMs: whole(0, 0, yearMs, 'How long after its TTL a value is served when the load fails or is late.'),
  staleAfterRaiseMs: whole(
    0,
    0,
    yearMs,
    'How long a value below its floor is served while it is reloaded. With 0, such a value is never served.',
  ),
  softTimeoutMs: whole(0, 0, 600_000, 'How long to wait for the load before a stale value is served.'),
  hardTimeoutMs: whole(5_000, 1, 600_000, 'How long a get waits at most before it fails with 504 cache-load-timeout. The load continues.'),
  loadTimeoutMs: whole(10_000, 1, 600_000, 'How long one load may take. After that, its signal is aborted and its result is dropped.'),
  errorPauseMs: whole(1_000, 0, 600_000, 'How long a stale value is served after a failed load, before the load is retried.'),
  earlyRefresh: {
    ...whole(
      1,
      0,
      100,
      'How early a value is reloaded at random, as a multiple of its load time (XFetch beta). 0 turns early reloads off.',
    ),
    fractions: true,
  },
})

export const limitTable = Object.freeze({
  bytesMax: whole(64 * 1024 ** 2, 64 * 1024, 2 ** 40, 'Bytes of values kept in process (L1).'),
  entriesMax: whole(1_000_000, 16, 16_000_000, 'Entries kept in process (L1).'),
  loadsMax: whole(1_000, 1, 1_000_000, 'Concurrent loads. Further loads fail with 503 cache-busy.'),
  waitersMax: whole(100_000, 1, 10_000_000, 'Gets that wait for a load at the same time. Further gets fail with 503 cache-busy.'),
  floorsMax: whole(100_000, 16, 16_000_000, 'Floors stored in process. The oldest floors are evicted first.'),
  tagsMax: whole(100_000, 16, 16_000_000, 'Tags stored in process. Exceeding the limit empties L1.'),
  floorKeepMs: whole(
    floorKeepMsDefault,
    1_000,
    yearMs,
    'How long the shared store retains a floor after it was last raised. Must be longer than the lag of any replica.',
  ),
  leaseMs: whole(2_000, 50, 600_000, 'How long a load whose process died blocks other loads of its key. A running load extends its lease.'),
  l1TtlMsWithoutBus: whole(1_000, 1, yearMs, 'How long a value stays in L1 when there is a shared store and no bus.'),
  compressOverBytes: whole(16 * 1024, 64, 2 ** 30, 'Bodies larger than this are compressed for the shared store.'),
  storeTimeoutMs: whole(250, 1, 60_000, 'Longest wait for one call to the shared store.'),
  breakerFailures: whole(5, 1, 1_000, 'Consecutive failures after which the shared store is bypassed.'),
  breakerPauseMs: whole(500, 1, 600_000, 'How long the shared store is bypassed before it is retried.'),
  pendingChangesMax: whole(
    10_000,
    1,
    1_000_000,
    'Invalidations queued for a store or bus that does not respond. Further invalidations fail with 503 cache-busy, and their whole namespace is cleared instead.',
  ),
  hotKeysMax: whole(128, 0, 10_000, 'Keys that the hot-key detection tracks. 0 turns the detection off.'),
})

type Numbers<Table> = { -readonly [K in keyof Table]: number }
export type GetNumbers = Readonly<Numbers<typeof getTable>>
export type Limits = Readonly<Numbers<typeof limitTable>>

export interface GetOptions extends Optional<GetNumbers> {
  /** Tags for the value. Invalidating any of these tags invalidates the value. */
  readonly tags?: readonly string[] | undefined
  /** The lowest version that the returned value may have. Use it to read your own writes. */
  readonly minVersion?: number | undefined
  /** Stops the caller from waiting for the value. The cache still finishes loading the value. */
  readonly signal?: AbortSignal | undefined
}

export interface SetOptions {
  /**
   * The version of the value. The key's version floor is raised to this version. If omitted, in-flight loads of the key
   * cannot store their results.
   */
  readonly version?: number | undefined
  readonly ttlMs?: number | undefined
  readonly tags?: readonly string[] | undefined
}

/** The metadata that a load function can return together with its value. */
export interface About {
  /** The version of the loaded value. Default: the key's version floor when the load started. */
  readonly version?: number | undefined
  /** How long the value is fresh, in milliseconds. With 0, the value is not cached. Default: the TTL of the get. */
  readonly ttlMs?: number | undefined
  /** Tags for the value, in addition to the tags of the get. Invalidating any of these tags invalidates the value. */
  readonly tags?: readonly string[] | undefined
}

export interface NamespaceOptions extends Optional<GetNumbers> {
  readonly tags?: readonly string[] | undefined
  /**
   * Serializes values for the shared store. Default: a JSON format that preserves Date, Map, Set, binary data, bigint,
   * undefined and NaN.
   */
  readonly serializer?: Serializer | undefined
  /**
   * If true, plain objects and arrays are frozen, because all callers share them. Each caller gets its own copy of a
   * Date, Map, Set or binary data. Default: true.
   */
  readonly freeze?: boolean | undefined
}

export interface CacheOptions extends NamespaceOptions, Optional<Limits> {
  /** The name of the cache in messages and metrics. Default: 'cache'. */
  readonly name?: string | undefined
  /** Set to false to disable the in-process tier (L1). Default: true. */
  readonly l1?: boolean | undefined
  /**
   * The tier that processes share (L2). With several stores, the keys are sharded across them, and every process maps a
   * key to the same store.
   */
  readonly store?: CacheStore | readonly CacheStore[] | undefined
  /** Delivers invalidations to the other nodes. */
  readonly bus?: CacheBus | undefined
  /**
   * How the in-process tier (L1) behaves while the bus is disconnected. Default: 'serve'.
   * - 'serve': L1 continues to serve hits, so a bus failure does not affect them. L1 is emptied when the bus
   *   reconnects.
   * - 'bypass': L1 serves no hits, so a value that is older than an acknowledged write is never served.
   */
  readonly whenBusLost?: 'serve' | 'bypass' | undefined
  /** A monotonic clock that returns a positive number of milliseconds. Default: performance.now. */
  readonly now?: (() => number) | undefined
  /** Returns a random number that is at least 0 and less than 1. Default: Math.random. */
  readonly random?: (() => number) | undefined
}

/** The effective options of one get. */
export interface Settings extends GetNumbers {
  readonly tags: readonly string[]
  readonly minVersion: number
  readonly signal: AbortSignal | undefined
}

export const getNames = [...Object.keys(getTable), 'tags', 'minVersion', 'signal']
export const namespaceNames = [...Object.keys(getTable), 'tags', 'serializer', 'freeze']
const cacheNames = [...namespaceNames, ...Object.keys(limitTable), 'name', 'l1', 'store', 'bus', 'whenBusLost', 'now', 'random']
const setNames = ['version', 'ttlMs', 'tags']

export function resolveLimits(options: CacheOptions): Limits {
  checkNames('The cache', options, cacheNames)
  if (options.whenBusLost !== undefined && options.whenBusLost !== 'serve' && options.whenBusLost !== 'bypass') {
    throw new HeadraceError('option-invalid', `whenBusLost must be 'serve' or 'bypass', not ${JSON.stringify(options.whenBusLost)}.`)
  }
  return checkBounds(limitTable, options)
}

export function resolveNamespace(options: NamespaceOptions, base: Settings | null): Settings {
  checkNames('The cache namespace', options, namespaceNames)
  return Object.freeze({
    ...checkBounds(getTable, options, base ?? {}),
    tags: checkTags(options.tags ?? base?.tags ?? []),
    minVersion: 0,
    signal: undefined,
  })
}

/** Throws 'option-unknown' or 'option-invalid'. */
export function resolveGet(base: Settings, options: GetOptions | undefined): Settings {
  if (options === undefined) return base
  checkNames('get()', options, getNames)
  const { tags, minVersion, signal } = options
  if (minVersion !== undefined && (!Number.isSafeInteger(minVersion) || minVersion < 0)) {
    throw new HeadraceError('option-invalid', `minVersion must be a whole number from 0 to 2^53 - 1, not ${String(minVersion)}.`)
  }
  return {
    ...checkBounds(getTable, options, base),
    tags: tags === undefined ? base.tags : checkTags([...base.tags, ...tags]),
    minVersion: minVersion ?? 0,
    signal,
  }
}

export function resolveSet(base: Settings, options: SetOptions): { readonly ttlMs: number; readonly tags: readonly string[] } {
  checkNames('set()', options, setNames)
  return {
    ttlMs: checkBounds(getTable, options.ttlMs === undefined ? {} : { ttlMs: options.ttlMs }, base).ttlMs,
    tags: options.tags === undefined ? base.tags : checkTags([...base.tags, ...options.tags]),
  }
}

export function checkLoadMetadata(options: About): About {
  checkNames('cached()', options, ['version', 'ttlMs', 'tags'])
  const { version, ttlMs, tags = [] } = options
  if (version !== undefined) checkVersion(version)
  if (ttlMs !== undefined) checkInteger('ttlMs', ttlMs, 0, yearMs)
  for (const tag of checkTags(tags)) checkKey('tag', tag)
  return options
}

const tagsPerEntryMax = 32

function checkTags(tags: readonly string[]): readonly string[] {
  if (!Array.isArray(tags) || tags.length > tagsPerEntryMax)
    throw new HeadraceError('option-invalid', `tags must be a list of at most ${tagsPerEntryMax} strings.`)
  return tags
}

/** The TTL of an empty result (null or undefined) is also limited by `negativeTtlMs`. */
export function ttlOf(value: unknown, settings: Pick<Settings, 'ttlMs' | 'negativeTtlMs'>): number {
  return value === null || value === undefined ? Math.min(settings.negativeTtlMs, settings.ttlMs) : settings.ttlMs
}

const keyBytesMax = 512

export function checkKey(kind: 'key' | 'tag', key: unknown): asserts key is string {
  if (typeof key !== 'string')
    throw new HeadraceError('cache-key-invalid', `A cache ${kind} must be a string, not ${key === null ? 'null' : typeof key}.`)
  if (key === '') throw new HeadraceError('cache-key-invalid', `A cache ${kind} must not be empty.`)
  if (key.length > keyBytesMax || (key.length > keyBytesMax / 3 && Buffer.byteLength(key) > keyBytesMax)) {
    throw new HeadraceError(
      'cache-key-invalid',
      `The cache ${kind} ${JSON.stringify(key.slice(0, 40))}… is longer than ${keyBytesMax} bytes: use a digest of it.`,
    )
  }
  if (!key.isWellFormed())
    throw new HeadraceError(
      'cache-key-invalid',
      `The cache ${kind} ${JSON.stringify(key.slice(0, 40))} has an unpaired surrogate, so two keys could become one in UTF-8.`,
    )
}

const namespacePattern = /^[a-zA-Z0-9](?:[a-zA-Z0-9._-]*[a-zA-Z0-9])?$/

export function checkNamespace(name: unknown): asserts name is string {
  if (typeof name !== 'string' || name.length > 64 || !namespacePattern.test(name)) {
    throw new HeadraceError(
      'option-invalid',
      `The cache namespace ${JSON.stringify(name)} is not valid: use up to 64 letters and digits, with dots, dashes or underscores between them.`,
    )
  }
}

export function checkVersion(version: unknown): asserts version is number {
  if (!Number.isSafeInteger(version) || (version as number) < 0) {
    throw new HeadraceError('option-invalid', `A cache version must be a whole number from 0 to 2^53 - 1, not ${String(version)}.`)
  }
}
