/**
 * Signs of life: a small file in which a process says what it does now, for the
 * process that watches it. What it said last is there after its death.
 *
 *   u32 turn | u32 phase | u32 ms | u32 callers | u32 positions | callers, u32 client and u32 number each | positions, f64 each
 *
 * A sign has left the process when the call returns, and costs one small write
 * into memory (2 µs), since the file lies where no disk is behind it. Nobody
 * reads it but a timer, and whoever asks after a death. The same as messages to
 * the watching process would cost that process, which speaks HTTP, 5% of its time.
 */
import { closeSync, fstatSync, openSync, readSync, writeSync } from 'node:fs'
import { createFile } from '../std/os/private-files.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'

export const phases = {
  /** Waits for work. */
  idle: 0,
  /** Runs code of the app; the next sign is due in time. */
  busy: 1,
  /** Waits for the disk, as long as that needs. */
  committing: 2,
  /** The same between batches, for commands that are put into home. */
  persisting: 3,
} as const

/** Something that an edge sent: the edge, and the number it has there. */
export type MessageRef = readonly [client: number, number: number]

export interface Heartbeat {
  readonly sequence: number
  readonly phase: number
  /** How long the process may take until its next sign, in milliseconds; 0 for as long as it needs. */
  readonly ms: number
  readonly sent: readonly MessageRef[]
  readonly positions: readonly number[]
}

const headBytes = 20

export class HeartbeatWriter {
  readonly #file: number
  #bytes = Buffer.alloc(4096)
  #sequence = 0

  constructor(path: string) {
    this.#file = openSync(path, 'r+')
  }

  /** Says what is done now, and on what. */
  begin(ms: number, sent: readonly MessageRef[], positions: readonly number[]): void {
    const size = headBytes + (sent.length + positions.length) * 8
    if (size > this.#bytes.length) this.#bytes = Buffer.alloc(size * 2)
    const bytes = this.#bytes
    bytes.writeUInt32LE(sent.length, 12)
    bytes.writeUInt32LE(positions.length, 16)
    let at = headBytes
    for (const [client, number] of sent) {
      bytes.writeUInt32LE(client, at)
      bytes.writeUInt32LE(number, at + 4)
      at += 8
    }
    for (const position of positions) at = bytes.writeDoubleLE(position, at)
    this.#write(phases.busy, ms, size)
  }

  /** Goes on with the same work. */
  update(phase: number, ms = 0): void {
    this.#write(phase, ms, 12)
  }

  #write(phase: number, ms: number, size: number): void {
    this.#sequence = (this.#sequence + 1) >>> 0
    this.#bytes.writeUInt32LE(this.#sequence, 0)
    this.#bytes.writeUInt32LE(phase, 4)
    this.#bytes.writeUInt32LE(ms, 8)
    writeSync(this.#file, this.#bytes, 0, size, 0)
  }
}

/** The age of the last sign in a file, and whether it tells of a wait for the disk. Null before the first, and when the node has ended. */
export function readLastHeartbeat(path: string): { readonly ageMs: number; readonly waitsForDisk: boolean } | null {
  let file: number | undefined
  try {
    file = openSync(path, 'r')
    const head = Buffer.alloc(headBytes)
    readSync(file, head, 0, headBytes, 0)
    const phase = head.readUInt32LE(4)
    const ageMs = Math.max(1, Date.now() - fstatSync(file).mtimeMs)
    return head.readUInt32LE(0) === 0 ? null : { ageMs, waitsForDisk: phase === phases.committing || phase === phases.persisting }
  } catch {
    return null
  } finally {
    if (file !== undefined) closeSync(file)
  }
}

export class HeartbeatReader {
  readonly #file: number
  readonly #head = Buffer.alloc(headBytes)
  #age = new HeartbeatAge<number>()

  /** Makes the file. */
  constructor(path: string) {
    this.#file = createFile(path)
    this.reset()
  }

  /** Before another process writes here: what the last one said is no sign of it. */
  reset(): void {
    writeSync(this.#file, Buffer.alloc(headBytes), 0, headBytes, 0)
    this.#age = new HeartbeatAge()
  }

  /** Whether the next sign is late by more than `lateMsMax`. `now` and `gapMsMax` are those of `HeartbeatAge.observe`. */
  isLate(now: number, lateMsMax: number, gapMsMax?: number): boolean {
    readSync(this.#file, this.#head, 0, headBytes, 0)
    const silentMs = this.#age.observe(this.#head.readUInt32LE(0), now, gapMsMax)
    const ms = this.#head.readUInt32LE(8)
    return ms > 0 && silentMs > ms + lateMsMax
  }

  /** Whether code of the app ran when `isLate` looked last. */
  get isBusy(): boolean {
    return this.#head.readUInt32LE(4) === phases.busy
  }

  read(): Heartbeat {
    readSync(this.#file, this.#head, 0, headBytes, 0)
    const [callers, positions] = [this.#head.readUInt32LE(12), this.#head.readUInt32LE(16)]
    const rest = Buffer.alloc((callers + positions) * 8)
    readSync(this.#file, rest, 0, rest.length, headBytes)
    return {
      sequence: this.#head.readUInt32LE(0),
      phase: this.#head.readUInt32LE(4),
      ms: this.#head.readUInt32LE(8),
      sent: Array.from({ length: callers }, (_, index) => [rest.readUInt32LE(index * 8), rest.readUInt32LE(index * 8 + 4)]),
      positions: Array.from({ length: positions }, (_, index) => rest.readDoubleLE((callers + index) * 8)),
    }
  }

  close(): void {
    closeSync(this.#file)
  }
}
