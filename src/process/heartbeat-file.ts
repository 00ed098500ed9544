/**
 * A heartbeat file is a small file in which a process records its current activity for its supervisor. The last
 * heartbeat remains readable after the process has died.
 *
 *   u32 sequence | u32 phase | u32 ms | u32 caller count | u32 position count | callers, u32 client and u32 number each | positions, f64 each
 *
 * A heartbeat has left the process when the write call returns. It costs one small memory write (2 µs), because the
 * file is on an in-memory file system. The file is read only by a timer, and after the process has died. Sending
 * heartbeats as IPC messages instead would cost the supervising process, which also serves HTTP, 5% of its time.
 */
import { closeSync, fstatSync, openSync, readSync, writeSync } from 'node:fs'
import { createFile } from '../std/os/private-files.ts'
import { HeartbeatAge } from '../std/async/heartbeat-age.ts'

export const phases = {
  idle: 0,
  /** The process is running app code, and must write its next heartbeat before the timeout expires. */
  busy: 1,
  /** The process is waiting for the disk during a commit. No timeout applies. */
  committing: 2,
  /** The process is waiting for the disk while it persists commands in home between batches. No timeout applies. */
  persisting: 3,
} as const

/** Identifies a message from an edge, by the edge's client id and the call number that the edge assigned. */
export type MessageRef = readonly [client: number, number: number]

export interface Heartbeat {
  readonly sequence: number
  readonly phase: number
  /** The time within which the process must write its next heartbeat. 0 means no limit. */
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

  /** Records the start of new work on the messages from edges in `sent`, and on the commands at `positions` in home. */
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

  /** Writes a heartbeat that keeps the messages and positions of the previous heartbeat. */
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

/** Returns null before the first heartbeat, and after the node has stopped. */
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

  constructor(path: string) {
    this.#file = createFile(path)
    this.reset()
  }

  /** Clears the file before a new process starts, so that the previous process's heartbeat is not attributed to the new process. */
  reset(): void {
    writeSync(this.#file, Buffer.alloc(headBytes), 0, headBytes, 0)
    this.#age = new HeartbeatAge()
  }

  /** `now` and `gapMsMax` are passed to `HeartbeatAge.observe`. */
  isLate(now: number, lateMsMax: number, gapMsMax?: number): boolean {
    readSync(this.#file, this.#head, 0, headBytes, 0)
    const silentMs = this.#age.observe(this.#head.readUInt32LE(0), now, gapMsMax)
    const ms = this.#head.readUInt32LE(8)
    return ms > 0 && silentMs > ms + lateMsMax
  }

  /** True if the supervised process was running app code when `isLate` last read its heartbeat file. */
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
