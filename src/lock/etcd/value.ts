/**
 * The state of a key as the value that etcd keeps: a JSON array, compressed when it is long.
 * etcd keeps every version until it is compacted, and a queue is written anew at each hand-off.
 */
import { deflateSync, inflateSync } from 'node:zlib'
import { HeadraceError } from '../../std/errors.ts'
import { type Entry, leftMs, type LockState } from './state.ts'

const format = 1
const plainBytesMax = 1_024
const inflatedBytesMax = 8 * 1024 * 1024

/** The last number is the token of a holder, or the `ttlMs` of a waiter. */
type Row = readonly [id: string, permits: number, leftMs: number, serial: number, own: number]
type Head = readonly [format: number, leaseAgeMs: number, wallMs: number, limit: number, lastToken: number, lastSerial: number]

/** When a value was written. */
export interface Stamp {
  /** How old the etcd lease of the key was then, at most. */
  readonly leaseAgeMs: number
  /** By the wall clock of the writer; no promise rests on it. */
  readonly wallMs: number
}

export interface Value extends Stamp {
  readonly isIdle: boolean
  /** The state, for one who knows that the value was written at `writtenAt` or earlier. */
  stateFrom(writtenAt: number): LockState
}

export function writeValue({ limit, lastToken, lastSerial, holders, queue }: LockState, now: number, stamp: Stamp): Buffer {
  const row = (id: string, { permits, endsAt, serial }: Entry, own: number): Row => [id, permits, leftMs(endsAt, now), serial, own]
  const head: Head = [format, stamp.leaseAgeMs, stamp.wallMs, limit, lastToken, lastSerial]
  const rows = [[...holders].map(([id, each]) => row(id, each, each.token)), [...queue].map(([id, each]) => row(id, each, each.ttlMs))]
  const plain = Buffer.from(JSON.stringify([head, ...rows]))
  return plain.length <= plainBytesMax ? plain : deflateSync(plain, { level: 1 })
}

/** Throws 'engine-failed' for what no lock of this version has written. */
export function readValue(name: string, bytes: Buffer): Value {
  const parts = parsed(bytes)
  if (!Array.isArray(parts) || !isHead(parts[0]) || !areRows(parts[1]) || !areRows(parts[2]))
    throw new HeadraceError(
      'engine-failed',
      `The key ${JSON.stringify(name)} in etcd is not a lock of this version of Headrace. Give the locks a prefix of their own.`,
    )
  const [[, leaseAgeMs, wallMs, limit, lastToken, lastSerial], holders, queue] = parts as [Head, Row[], Row[]]
  return {
    leaseAgeMs,
    wallMs,
    isIdle: holders.length === 0 && queue.length === 0,
    stateFrom: (writtenAt) => ({
      limit,
      lastToken,
      lastSerial,
      holders: new Map(holders.map(([id, permits, ms, serial, token]) => [id, { permits, endsAt: writtenAt + ms, serial, token }])),
      queue: new Map(queue.map(([id, permits, ms, serial, ttlMs]) => [id, { permits, endsAt: writtenAt + ms, serial, ttlMs }])),
    }),
  }
}

function parsed(bytes: Buffer): unknown {
  try {
    return JSON.parse((bytes[0] === '['.charCodeAt(0) ? bytes : inflateSync(bytes, { maxOutputLength: inflatedBytesMax })).toString())
  } catch {
    return null
  }
}

const isHead = (head: unknown): boolean => Array.isArray(head) && head.length === 6 && head[0] === format && head.every(Number.isFinite)

const areRows = (rows: unknown): boolean =>
  Array.isArray(rows) &&
  rows.every((row) => Array.isArray(row) && row.length === 5 && typeof row[0] === 'string' && row.slice(1).every(Number.isFinite))
