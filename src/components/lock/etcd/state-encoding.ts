/**
 * Encodes the state of a lock as an etcd value. The value is a JSON array, which is compressed if it is long. Size
 * matters because etcd retains every version until compaction, and the whole queue is rewritten each time the lock
 * passes to the next holder.
 */
import { deflateSync, inflateSync } from 'node:zlib'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { ageMsOf, type KeyLease } from './key-leases.ts'
import { type Entry, leftMs, type LockState } from './state-change.ts'

const format = 1
const plainBytesMax = 1_024
const inflatedBytesMax = 8 * 1024 * 1024

/**
 * One holder or waiter. `own` is a holder's token, or a waiter's `ttlMs`. The last two fields encode its `Origin`:
 * - `place` is an index into the list of etcd leases.
 * - `ageMs` is the age that the etcd lease will have at that expiry (`endAgeMs`), minus the time left until the expiry
 *   (`leftMs`). This difference is nearly the same for all rows that refer to one etcd lease, so it compresses well.
 */
type Row = readonly [id: string, permits: number, leftMs: number, serial: number, own: number, place: number, ageMs: number]
type LeaseRow = readonly [lease: string, askedWallMs: number]
type Header = readonly [
  format: number,
  leaseAgeMs: number,
  wallMs: number,
  limit: number,
  lastToken: number,
  lastSerial: number,
  breaks: number,
]

interface WriteTime {
  /** An upper bound on the age of the key's etcd lease at the time of the write. */
  readonly leaseAgeMs: number
  /** The time of the write on the writer's wall clock. No guarantee depends on this value. */
  readonly wallMs: number
}

export interface DecodedState extends WriteTime {
  readonly isIdle: boolean
  /** `writtenAt` is the latest time at which the state may have been written. The expiry times are computed from it. */
  stateFrom(writtenAt: number): LockState
}

/** `lease` is the etcd lease to which the key will be attached. */
export function encodeState({ limit, lastToken, lastSerial, breaks, holders, queue }: LockState, now: number, lease: KeyLease): Buffer {
  const leaseAgeMs = ageMsOf(lease, now)
  const leases: LeaseRow[] = []
  const leaseIndexes = new Map<bigint, number>()
  const row = (id: string, { permits, endsAt, serial, origin }: Entry, tokenOrTtlMs: number): Row => {
    const left = leftMs(endsAt, now)
    const from = origin ?? { lease: lease.id, requestedWallMs: lease.requestedWallMs, endAgeMs: leaseAgeMs + left }
    const leaseIndex = leaseIndexes.getOrInsertComputed(from.lease, () => leases.push([String(from.lease), from.requestedWallMs]) - 1)
    return [id, permits, left, serial, tokenOrTtlMs, leaseIndex, from.endAgeMs - left]
  }
  const header: Header = [format, leaseAgeMs, Date.now(), limit, lastToken, lastSerial, breaks]
  const rows = [[...holders].map(([id, each]) => row(id, each, each.token)), [...queue].map(([id, each]) => row(id, each, each.ttlMs))]
  const plain = Buffer.from(JSON.stringify([header, ...rows, leases]))
  return plain.length <= plainBytesMax ? plain : deflateSync(plain, { level: 1 })
}

/** Throws 'engine-failed' if the value is not a lock in the format of this version. */
export function decodeState(name: string, bytes: Buffer): DecodedState {
  const parts = parseValue(bytes)
  if (!Array.isArray(parts) || !isHeader(parts[0]) || !areLeases(parts[3]) || !areRows(parts[1], parts[3]) || !areRows(parts[2], parts[3]))
    throw new HeadraceError(
      'engine-failed',
      `The key ${JSON.stringify(name)} in etcd is not a lock of this version of Headrace. Give the locks a prefix of their own.`,
    )
  const [[, leaseAgeMs, wallMs, limit, lastToken, lastSerial, breaks], holders, queue, leases] = parts as [Header, Row[], Row[], LeaseRow[]]
  const entryOf = ([, permits, ms, serial, , leaseIndex, ageMs]: Row, writtenAt: number): Entry => {
    const [lease, requestedWallMs] = leases[leaseIndex] as LeaseRow
    return { permits, endsAt: writtenAt + ms, serial, origin: { lease: BigInt(lease), requestedWallMs, endAgeMs: ageMs + ms } }
  }
  return {
    leaseAgeMs,
    wallMs,
    isIdle: holders.length === 0 && queue.length === 0,
    stateFrom: (writtenAt) => ({
      limit,
      lastToken,
      lastSerial,
      breaks,
      holders: new Map(holders.map((row) => [row[0], { ...entryOf(row, writtenAt), token: row[4] }])),
      queue: new Map(queue.map((row) => [row[0], { ...entryOf(row, writtenAt), ttlMs: row[4] }])),
    }),
  }
}

function parseValue(bytes: Buffer): unknown {
  try {
    return JSON.parse((bytes[0] === '['.charCodeAt(0) ? bytes : inflateSync(bytes, { maxOutputLength: inflatedBytesMax })).toString())
  } catch {
    return null
  }
}

const isHeader = (header: unknown): boolean =>
  Array.isArray(header) && header.length === 7 && header[0] === format && header.every(Number.isFinite)

const areLeases = (rows: unknown): rows is LeaseRow[] =>
  Array.isArray(rows) &&
  rows.every((row) => Array.isArray(row) && typeof row[0] === 'string' && /^-?\d{1,20}$/.test(row[0]) && Number.isFinite(row[1]))

const areRows = (rows: unknown, leases: readonly LeaseRow[]): boolean =>
  Array.isArray(rows) &&
  rows.every(
    (row) =>
      Array.isArray(row) &&
      row.length === 7 &&
      typeof row[0] === 'string' &&
      row.slice(1).every(Number.isFinite) &&
      leases[row[5] as number] !== undefined,
  )
