/** Encodes the etcd v3 API requests that Headrace uses, and decodes their responses. The field numbers come from etcd's `rpc.proto`. */
import { encode, type Field, type Message } from './protobuf.ts'

/** The default of etcd's `--max-txn-ops`, which limits the comparisons of a transaction, and the operations of each branch. */
export const operationsMax = 128

export interface Request<Response> {
  readonly path: string
  readonly body: Buffer
  read(response: Message): Response
}

export interface KeyValue {
  readonly key: string
  readonly value: Buffer
  /** The revision at which the key was last modified. */
  readonly revision: bigint
  /** The id of the lease that the key is attached to, or 0 if the key has no lease. */
  readonly lease: bigint
}

const keyValueOf = (item: Message): KeyValue => ({
  key: item.text(1),
  value: item.bytes(5),
  revision: item.integer(3),
  lease: item.integer(6),
})
const revisionOf = (response: Message): bigint => response.message(1).integer(3)

/** Returns the first key that sorts after all keys with this prefix. The prefix must be ASCII. */
export const prefixEnd = (prefix: string): string => prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)

/** The comparisons of a transaction. A key that does not exist has revision 0 and lease 0. */
export const when = {
  exists: (key: string): Buffer =>
    encode([
      [1, 1],
      [2, 2],
      [3, key],
      [6, 0],
    ]),
  revisionIs: (key: string, revision: bigint): Buffer =>
    encode([
      [2, 2],
      [3, key],
      [6, revision],
    ]),
  /** True if no key exists in the range from `key` (inclusive) to `end` (exclusive). */
  allAbsent: (key: string, end: string): Buffer =>
    encode([
      [2, 2],
      [3, key],
      [6, 0],
      [64, end],
    ]),
  /** True if that range contains keys, and all of them were modified after `revision`. */
  allChangedAfter: (key: string, end: string, revision: bigint): Buffer =>
    encode([
      [1, 1],
      [2, 2],
      [3, key],
      [6, revision],
      [64, end],
    ]),
  leaseIs: (key: string, lease: bigint): Buffer =>
    encode([
      [2, 4],
      [3, key],
      [8, lease],
    ]),
}

export interface Range {
  /** The exclusive end of the key range. By default, only a single key is read. */
  readonly end?: string
  readonly limit?: number
  /** If true, the results are sorted by creation, oldest first. By default, they are sorted by key. */
  readonly oldestFirst?: boolean
}

export function get(key: string, { end, limit, oldestFirst = false }: Range = {}): Buffer {
  const fields: Field[] = [
    [1, key],
    [2, end],
    [3, limit],
    [5, oldestFirst ? 1 : undefined],
    [6, oldestFirst ? 2 : undefined],
  ]
  return encode([[1, encode(fields)]])
}

/** If `lease` is 'same', the existing key stays attached to its current lease. */
export function put(key: string, value: string | Buffer, lease?: bigint | 'same'): Buffer {
  return encode([[2, encode([[1, key], [2, value], lease === 'same' ? [6, true] : [3, lease]])]])
}

export const remove = (key: string): Buffer => encode([[3, encode([[1, key]])]])

export interface TransactionResponse {
  /** True if all comparisons held. */
  readonly succeeded: boolean
  readonly revision: bigint
  /** One entry for each executed operation. The entry of a `get` lists the keys that it found. */
  readonly found: readonly (readonly KeyValue[])[]
}

/** The transaction is linearizable, even if it only reads. */
export function transaction(
  comparisons: readonly Buffer[],
  success: readonly Buffer[],
  failure: readonly Buffer[] = [],
): Request<TransactionResponse> {
  return {
    path: '/etcdserverpb.KV/Txn',
    body: encode([comparisons, success, failure].flatMap((parts, index) => parts.map((part): Field => [index + 1, part]))),
    read: (response) => ({
      succeeded: response.flag(2),
      revision: revisionOf(response),
      found: response.messages(3).map((each) => each.message(1).messages(2).map(keyValueOf)),
    }),
  }
}

/** etcd grants a longer duration if the requested duration is shorter than a leader election. */
export const grantLease = (seconds: number): Request<{ readonly lease: bigint; readonly seconds: number }> => ({
  path: '/etcdserverpb.Lease/LeaseGrant',
  body: encode([[1, seconds]]),
  read: (response) => ({ lease: response.integer(2), seconds: Number(response.integer(3)) }),
})

/** The response is true if the lease still exists. */
export const renewLease = (lease: bigint): Request<boolean> => ({
  path: '/etcdserverpb.Lease/LeaseKeepAlive',
  body: encode([[1, lease]]),
  read: (response) => response.integer(3) > 0n,
})

/**
 * Requests a lower bound on the time since the lease was granted, in milliseconds. The exact age is unknown, because
 * etcd rounds the remaining time down and restarts it after each leader change.
 */
export const ageOfLease = (lease: bigint): Request<number> => ({
  path: '/etcdserverpb.Lease/LeaseTimeToLive',
  body: encode([[1, lease]]),
  read: (response) => Math.max(0, Number(response.integer(4) - response.integer(3) - 1n)) * 1_000,
})

/** The response is an auth token. */
export const logIn = (user: string, password: string): Request<string> => ({
  path: '/etcdserverpb.Auth/Authenticate',
  body: encode([
    [1, user],
    [2, password],
  ]),
  read: (response) => response.text(2),
})

export interface WatchResponse {
  /** The current revision of the member that sent the response. */
  readonly revision: bigint
  /** The reason why etcd cancelled the watch, or null if the watch is still active. */
  readonly ended: string | null
  /** True if some of the requested changes have been removed from etcd's history by compaction. */
  readonly isCompacted: boolean
  /** The state of the key after each change. The value is empty if the change deleted the key. */
  readonly changes: readonly KeyValue[]
}

/** etcd responds once when the watch has been created, and then sends the key's changes after revision `after`. */
export function watchKey(key: string, after: bigint): Request<WatchResponse> {
  const create = encode([
    [1, key],
    [3, after + 1n],
  ])
  return {
    path: '/etcdserverpb.Watch/Watch',
    body: encode([[1, create]]),
    read: (response) => ({
      revision: revisionOf(response),
      ended: response.flag(4) ? response.text(6) : null,
      isCompacted: response.flag(5),
      changes: response.messages(11).map((event) => keyValueOf(event.message(2))),
    }),
  }
}
