/**
 * The SQLite files of the app beside home, in a batch: what they change goes
 * into the commit of home as redo, and then they commit, without fsync.
 *
 * When the disk has no room for one of them, the batch is decided all the same:
 * the file is *behind*, and no batch begins on it before it has its redo.
 *
 * One that another program keeps locked is *away*, as a server can be: its commands
 * make way for others (owner/failures/outage.ts), and only the first batch waits for it.
 */
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { markedAway } from '../../batch-failures.ts'
import { type AppFile, isFull, ownError } from '../file.ts'
import type { Mark } from '../file-marker.ts'
import type { SideFile } from './secondary-file.ts'
import type { Redo, RedoLog } from './redo-log.ts'

/** A file that is away is not waited for so long after the last try; later for a moment, as its lock may be another one. In milliseconds. */
const sameLockMs = 1_000
const awayWaitMs = 100

export class SideFiles {
  readonly #sides: ReadonlyMap<string, SideFile>
  readonly #redo: RedoLog
  /** Those that home has decided a batch for that they could not take. */
  readonly #behind = new Set<SideFile>()
  /** Those that were locked when a batch last wanted them, and when that was. */
  readonly #away = new Map<SideFile, number>()

  constructor(sides: ReadonlyMap<string, SideFile>, redo: RedoLog) {
    this.#sides = sides
    this.#redo = redo
  }

  get files(): AppFile[] {
    return [...this.#sides.values()].map(({ file }) => file)
  }

  /** Begins on these databases, in one order always. */
  async begin(names: readonly string[]): Promise<SideBatch> {
    const begun: SideFile[] = []
    try {
      for (const name of [...names].sort()) {
        const side = this.#sides.get(name)
        if (side === undefined) throw new HeadraceError('internal', `There is no SQLite database '${name}' in this app.`)
        if (this.#behind.has(side)) await this.#catchUp(side)
        begun.push(side)
        await this.#begin(side)
      }
      return new SideBatch(begun, this.#behind)
    } catch (error) {
      for (const side of begun) side.abort()
      throw error
    }
  }

  /** Applies what the files lack. True when none lacks anything. Throws 'disk-full' while there is no room. */
  async catchUp(): Promise<boolean> {
    for (const side of this.#behind) await this.#catchUp(side)
    return this.#behind.size === 0
  }

  /** Brings every file to disk. Returns the batch that each has, or null when a reader or a full disk does not let it. */
  move(): Map<string, number> | null {
    const has = new Map<string, number>()
    for (const side of this.#sides.values()) {
      if (this.#behind.has(side) || !side.file.checkpoint()) return null
      side.file.mustBeThere()
      has.set(side.file.name, (side.file.mark as Mark).batch)
    }
    return has
  }

  async #begin(side: SideFile): Promise<void> {
    const lockedAt = this.#away.get(side)
    this.#away.delete(side)
    try {
      await side.begin(lockedAt === undefined ? undefined : performance.now() - lockedAt < sameLockMs ? 0 : awayWaitMs)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
      this.#away.set(side, performance.now())
      throw markedAway(side.file.name, error)
    }
  }

  async #catchUp(side: SideFile): Promise<void> {
    await side.redo(this.#redo.after(side.file.name, (side.file.mark as Mark).batch))
    this.#behind.delete(side)
  }
}

/** The files of one batch. */
export class SideBatch {
  readonly #sides: readonly SideFile[]
  readonly #behind: Set<SideFile>
  #changed: readonly SideFile[] = []

  constructor(sides: readonly SideFile[], behind: Set<SideFile>) {
    this.#sides = sides
    this.#behind = behind
  }

  get files(): AppFile[] {
    return this.#sides.map(({ file }) => file)
  }

  /** What home must keep in its commit. */
  prepare(batch: number): Redo[] {
    const redo = this.#sides.map((side) => ({ batch, name: side.file.name, changes: side.prepare(batch) }))
    this.#changed = this.#sides.filter((_, index) => redo[index]?.changes !== null)
    return redo.filter((each): each is Redo => each.changes !== null)
  }

  /** After home has decided. True when every file shows the batch; false when one is behind. Throws what ends home: it has the redo. */
  commit(): boolean {
    let failure: HeadraceError | null = null
    let shown = true
    for (const side of this.#sides) {
      if (!this.#changed.includes(side) || failure !== null) {
        side.abort()
        continue
      }
      if (side !== this.#changed[0]) crashPoint('commit.between-files')
      try {
        side.file.commit()
      } catch (error) {
        side.abort()
        this.#behind.add(side)
        shown = false
        if (!isFull(error)) failure = ownError(side.file.name, error)
      }
    }
    if (failure === null) return shown
    throw new HeadraceError(
      'storage-failed',
      `A decided batch could not be committed to a file: ${failure.message} The batch is stored in home. Restart the node to complete the batch.`,
      { cause: failure },
    )
  }

  abort(): void {
    for (const side of this.#sides) side.abort()
  }
}
