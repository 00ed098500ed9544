/** The requests of etcd's API v3 that Headrace makes, and how their answers are read. The numbers are those of its `rpc.proto`. */
import { encode, type Field, type Message } from './protobuf.ts'

/** Comparisons, and operations of each branch, in one transaction: the default of `--max-txn-ops`. */
export const operationsMax = 128

export interface Request<Response> {
  readonly path: string
  readonly body: Buffer
  read(response: Message): Response
}

export interface KeyValue {
  readonly key: string
  readonly value: Buffer
  /** The revision of its last change. */
  readonly revision: bigint
  /** 0 when it has none. */
  readonly lease: bigint
}

const keyValueOf = (item: Message): KeyValue => ({
  key: item.text(1),
  value: item.bytes(5),
  revision: item.integer(3),
  lease: item.integer(6),
})
const revisionOf = (response: Message): bigint => response.message(1).integer(3)

/** The first key after all that start with this prefix, which is ASCII. */
export const prefixEnd = (prefix: string): string => prefix.slice(0, -1) + String.fromCharCode(prefix.charCodeAt(prefix.length - 1) + 1)

/** What a transaction compares. A key that is absent has the revision 0 and the lease 0. */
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
  /** Every key from `key` to before `end`. */
  allAbsent: (key: string, end: string): Buffer =>
    encode([
      [2, 2],
      [3, key],
      [6, 0],
      [64, end],
    ]),
  /** There are keys from `key` to before `end`, and each was changed after this revision. */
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
  /** The first key after the range. Default: one key alone. */
  readonly end?: string
  readonly limit?: number
  /** Default: by key. */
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

/** 'same' keeps the lease of a key that exists. */
export function put(key: string, value: string | Buffer, lease?: bigint | 'same'): Buffer {
  return encode([[2, encode([[1, key], [2, value], lease === 'same' ? [6, true] : [3, lease]])]])
}

export const remove = (key: string): Buffer => encode([[3, encode([[1, key]])]])

export interface TransactionResponse {
  /** Whether all comparisons held. */
  readonly succeeded: boolean
  readonly revision: bigint
  /** For each operation of the branch that ran: the keys that it found, if it is a `get`. */
  readonly found: readonly (readonly KeyValue[])[]
}

/** Linearizable, also when it only reads. */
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

/** Answers the lease, and its seconds: etcd gives more where they are fewer than an election takes. */
export const grantLease = (seconds: number): Request<{ readonly lease: bigint; readonly seconds: number }> => ({
  path: '/etcdserverpb.Lease/LeaseGrant',
  body: encode([[1, seconds]]),
  read: (response) => ({ lease: response.integer(2), seconds: Number(response.integer(3)) }),
})

/** Answers whether the lease is still there. */
export const renewLease = (lease: bigint): Request<boolean> => ({
  path: '/etcdserverpb.Lease/LeaseKeepAlive',
  body: encode([[1, lease]]),
  read: (response) => response.integer(3) > 0n,
})

/** Answers how many milliseconds ago, at least, the lease was granted. etcd rounds the time left down, and starts it anew with each leader. */
export const ageOfLease = (lease: bigint): Request<number> => ({
  path: '/etcdserverpb.Lease/LeaseTimeToLive',
  body: encode([[1, lease]]),
  read: (response) => Math.max(0, Number(response.integer(4) - response.integer(3) - 1n)) * 1_000,
})

/** Answers a token. */
export const logIn = (user: string, password: string): Request<string> => ({
  path: '/etcdserverpb.Auth/Authenticate',
  body: encode([
    [1, user],
    [2, password],
  ]),
  read: (response) => response.text(2),
})

export interface WatchResponse {
  /** Of the member that answers. */
  readonly revision: bigint
  /** Why etcd has ended the watch; null while it goes on. */
  readonly ended: string | null
  /** Whether changes that were asked for are gone from its history. */
  readonly isCompacted: boolean
  /** The key after each change; empty when it was deleted. */
  readonly changes: readonly KeyValue[]
}

/** Answers once when the watch is set up, and then with the changes of the key after this revision. */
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
