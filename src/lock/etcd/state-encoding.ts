/**
 * The state of a key as the value that etcd keeps: a JSON array, compressed when it is long.
 * etcd keeps every version until it is compacted, and a queue is written anew at each hand-off.
 */
import { deflateSync, inflateSync } from 'node:zlib'
import { HeadraceError } from '../../std/errors/errors.ts'
import { ageMsOf, type KeyLease } from './key-leases.ts'
import { type Entry, leftMs, type LockState } from './state.ts'

const format = 1
const plainBytesMax = 1_024
const inflatedBytesMax = 8 * 1024 * 1024

/**
 * `own` is the token of a holder, or the `ttlMs` of a waiter. The last two are its origin: a place among
 * the leases, and `endAgeMs` less `leftMs`, which is nearly the same for all of one lease and so compresses well.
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

/** When a value was written. */
interface WriteTime {
  /** How old the etcd lease of the key was then, at most. */
  readonly leaseAgeMs: number
  /** By the wall clock of the writer; no promise rests on it. */
  readonly wallMs: number
}

export interface DecodedState extends WriteTime {
  readonly isIdle: boolean
  /** The state, for one who knows that the value was written at `writtenAt` or earlier. */
  stateFrom(writtenAt: number): LockState
}

/** `lease` is the one that the key is attached to. */
export function encodeState({ limit, lastToken, lastSerial, breaks, holders, queue }: LockState, now: number, lease: KeyLease): Buffer {
  const leaseAgeMs = ageMsOf(lease, now)
  const leases: LeaseRow[] = []
  const leaseIndexes = new Map<bigint, number>()
  const row = (id: string, { permits, endsAt, serial, origin }: Entry, tokenOrTtlMs: number): Row => {
    const left = leftMs(endsAt, now)
    const from = origin ?? { lease: lease.id, requestedWallMs: lease.requestedWallMs, endAgeMs: leaseAgeMs + left }
    const leaseIndex = leaseIndexes.get(from.lease) ?? leases.push([String(from.lease), from.requestedWallMs]) - 1
    leaseIndexes.set(from.lease, leaseIndex)
    return [id, permits, left, serial, tokenOrTtlMs, leaseIndex, from.endAgeMs - left]
  }
  const header: Header = [format, leaseAgeMs, Date.now(), limit, lastToken, lastSerial, breaks]
  const rows = [[...holders].map(([id, each]) => row(id, each, each.token)), [...queue].map(([id, each]) => row(id, each, each.ttlMs))]
  const plain = Buffer.from(JSON.stringify([header, ...rows, leases]))
  return plain.length <= plainBytesMax ? plain : deflateSync(plain, { level: 1 })
}

/** Throws 'engine-failed' for what no lock of this version has written. */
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
