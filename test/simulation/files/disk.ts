/**
 * The disk of a node. Each process that applies commands has a folder of its own:
 * it begins with what the last one left. After a kill that is all that was written;
 * after a power cut the end of a log may be missing that no commit has waited for.
 *
 * Only the logs are cut: SQLite writes to a file itself in checkpoints alone, and
 * waits for the disk there before it relies on that.
 */
import {
  closeSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  readSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { type Process, world } from '../world.ts'
import { closeAll, setWriteListener, type WritePoint, type OpenFile, RealDatabase } from './driver.ts'

const headerBytes = 32
const frameHeaderBytes = 24

/** How much of a log is on disk for sure. */
interface SyncPoint {
  /** Names the log among those that were begun in the same file. */
  readonly salts: string
  readonly frames: number
}

// A disk that waits for nothing, where there is one: what is synced is known here.
const root = mkdtempSync(path.join(existsSync('/dev/shm') ? '/dev/shm' : tmpdir(), 'headrace-simulation-'))
process.on('exit', () => rmSync(root, { recursive: true, force: true }))
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(2))
let folders = 0

function newFolder(): string {
  folders += 1
  const folder = path.join(root, String(folders))
  mkdirSync(folder)
  return folder
}

export class Disk {
  folder = newFolder()
  /** Called at each moment; who kills the process here leaves the files as they are now. */
  trap: ((point: WritePoint) => void) | null = null
  readonly #synced = new Map<string, SyncPoint>()
  readonly #outside: Process
  #process: Process | null = null

  constructor(outside: Process) {
    this.#outside = outside
  }

  /** The files are those of this process, until it ends. */
  mount(process: Process, hasPower: () => boolean): void {
    this.#process = process
    setWriteListener(process, (point, database) => {
      if (!process.alive) return
      if (point === 'after a checkpoint' || (point === 'after a commit' && database.isSynchronous)) this.#recordSync(database)
      this.trap?.(point)
    })
    process.exitHandlers.push(() => {
      const oldFolder = this.folder
      this.folder = newFolder()
      for (const name of readdirSync(oldFolder)) this.#copySurviving(path.join(oldFolder, name), path.join(this.folder, name), hasPower())
      this.#synced.clear()
      // Its code may still be at work in this turn.
      world.schedule(0, this.#outside, () => {
        closeAll(process)
        rmSync(oldFolder, { recursive: true })
      })
    })
  }

  /** To a process that only reads. */
  mountReadOnly(process: Process): void {
    process.exitHandlers.push(() => void world.schedule(0, this.#outside, () => closeAll(process)))
  }

  /** The rows of a table, as the next process would find them. */
  rows(name: string, table: string): Record<string, unknown>[] {
    const database = new RealDatabase(path.join(this.folder, `${name}.sqlite`), { readOnly: true })
    try {
      return database.prepare(`select * from ${table}`).all() as Record<string, unknown>[]
    } finally {
      database.close()
    }
  }

  remove(): void {
    if (this.#process !== null) closeAll(this.#process)
    rmSync(this.folder, { recursive: true, force: true })
  }

  #recordSync(database: OpenFile): void {
    const { log } = database.prepare('pragma wal_checkpoint(noop)').get() as { readonly log: number }
    const file = openSync(`${database.file}-wal`, 'r')
    const header = Buffer.alloc(headerBytes)
    readSync(file, header, 0, headerBytes, 0)
    closeSync(file)
    this.#synced.set(path.basename(database.file), { salts: header.toString('hex', 16, 24), frames: log })
  }

  #copySurviving(from: string, to: string, hasPower: boolean): void {
    // The index of a log is in memory, and the lock is that of a process.
    if (from.endsWith('-shm') || from.includes('.lock')) return
    if (hasPower || !from.endsWith('-wal')) copyFileSync(from, to)
    else writeFileSync(to, this.#truncateLog(readFileSync(from), this.#synced.get(path.basename(from, '-wal'))))
  }

  /** What a power cut leaves of a log: some of what was not synced is there, and not always the first of it. */
  #truncateLog(log: Buffer, synced: SyncPoint | undefined): Buffer {
    if (log.length < headerBytes) return log
    const salts = log.subarray(16, 24)
    const frameBytes = frameHeaderBytes + log.readUInt32BE(8)
    const offsetOf = (frame: number): number => headerBytes + frame * frameBytes
    const hasSameSalts = (frame: number): boolean => salts.equals(log.subarray(offsetOf(frame) + 8, offsetOf(frame) + 16))
    let frames = 0
    while (offsetOf(frames + 1) <= log.length && hasSameSalts(frames)) frames += 1
    const syncedFrames = synced?.salts === salts.toString('hex') ? synced.frames : 0
    if (frames <= syncedFrames) return log
    const { random } = world
    const firstLost = syncedFrames + random.int(frames - syncedFrames + 1)
    world.log(`the power cut takes ${frames - firstLost} of ${frames} pages from a log`)
    if (firstLost < frames && random.chance(0.5)) return log.fill(0, offsetOf(firstLost), offsetOf(firstLost + 1))
    return log.subarray(0, offsetOf(firstLost))
  }
}
