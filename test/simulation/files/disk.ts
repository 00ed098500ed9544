/**
 * Simulates the disk of a node. Each owner process gets a new folder, which starts as a copy of the files that the
 * previous owner left. After a kill, the copy contains everything that was written. After a power cut, the end of a
 * write-ahead log (WAL) may be missing if no commit has synced it.
 *
 * Only WAL files are truncated. SQLite writes to the main database file only in checkpoints, and it syncs these writes
 * before it relies on them.
 */
import fs, {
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
import { syncBuiltinESMExports } from 'node:module'
import { tmpdir } from 'node:os'
import path from 'node:path'
import { type Process, world } from '../world.ts'
import { closeAll, setWriteListener, type WritePoint, type OpenFile, RealDatabase } from './driver.ts'

const headerBytes = 32
const frameHeaderBytes = 24

/** The part of a WAL file that is known to be synced to disk. */
interface SyncPoint {
  /** The salts from the WAL header. They change whenever SQLite restarts the WAL in the same file. */
  readonly salts: string
  readonly frames: number
}

// Use a RAM disk if there is one. Real fsyncs are not needed, because this module tracks which data counts as synced.
const root = mkdtempSync(
  path.join(process.env['RUNTIME_DIRECTORY'] ?? (existsSync('/dev/shm') ? '/dev/shm' : tmpdir()), 'headrace-simulation-'),
)
process.on('exit', () => rmSync(root, { recursive: true, force: true }))
for (const signal of ['SIGINT', 'SIGTERM'] as const) process.on(signal, () => process.exit(2))
let folders = 0

// All folders stand for the same place on a disk. If their files had different real paths, each owner would take home for a moved
// copy, and would not call `perform`.
const { realpathSync } = fs
const stablePath = (file: string): string =>
  String(file).startsWith(root) && file.endsWith('.sqlite') ? path.join(root, path.basename(file)) : realpathSync(file)
Object.assign(fs, { realpathSync: Object.assign(stablePath, { native: realpathSync.native }) })
syncBuiltinESMExports()

function newFolder(): string {
  folders += 1
  const folder = path.join(root, String(folders))
  mkdirSync(folder)
  return folder
}

export class Disk {
  folder = newFolder()
  /**
   * Called before and after each commit, and after each checkpoint. If the callback kills the process, the files are
   * left as they are at that point.
   */
  trap: ((point: WritePoint) => void) | null = null
  /** The synced part of each WAL, by the name of its database file. It stays synced when the process that wrote it exits. */
  readonly #synced = new Map<string, SyncPoint>()
  readonly #outside: Process
  #process: Process | null = null

  constructor(outside: Process) {
    this.#outside = outside
  }

  /** Assigns the disk's files to this process until the process exits. */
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
      // Close the files in a later event, because the killed process may still be running code in the current event.
      world.schedule(0, this.#outside, () => {
        closeAll(process)
        rmSync(oldFolder, { recursive: true })
      })
    })
  }

  /** Registers a process that only reads the files, so that its connections are closed when it exits. */
  mountReadOnly(process: Process): void {
    process.exitHandlers.push(() => void world.schedule(0, this.#outside, () => closeAll(process)))
  }

  /** Returns the rows of a table, as the next owner process would read them. */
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
    // Skip the WAL index, which is only shared memory, and the lock file, which belongs to the dead process.
    if (from.endsWith('-shm') || from.includes('.lock')) return
    if (hasPower || !from.endsWith('-wal')) copyFileSync(from, to)
    else writeFileSync(to, this.#truncateLog(readFileSync(from), this.#synced.get(path.basename(from, '-wal'))))
  }

  /**
   * Returns the WAL as a power cut could leave it. Some of the unsynced frames survive, and a later frame may survive
   * although an earlier frame is lost.
   */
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
