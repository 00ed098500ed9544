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
import { tagUnavailable } from '../../batch-failures.ts'
import { type AppFile, isDiskFull, internalSqlError } from '../file.ts'
import type { FileMarker } from '../file-marker.ts'
import type { SecondaryFile } from './secondary-file.ts'
import type { Redo, RedoLog } from './redo-log.ts'

/** A file that is away is not waited for so long after the last try; later for a moment, as its lock may be another one. In milliseconds. */
const sameLockMs = 1_000
const lockedWaitMs = 100

export class SecondaryFiles {
  readonly #secondaries: ReadonlyMap<string, SecondaryFile>
  readonly #redo: RedoLog
  /** Those that home has decided a batch for that they could not take. */
  readonly #behind = new Set<SecondaryFile>()
  /** Those that were locked when a batch last wanted them, and when that was. */
  readonly #lockedAt = new Map<SecondaryFile, number>()

  constructor(secondaries: ReadonlyMap<string, SecondaryFile>, redo: RedoLog) {
    this.#secondaries = secondaries
    this.#redo = redo
  }

  get files(): AppFile[] {
    return [...this.#secondaries.values()].map(({ file }) => file)
  }

  /** Begins on these databases, in one order always. */
  async begin(names: readonly string[]): Promise<SecondaryBatch> {
    const begun: SecondaryFile[] = []
    try {
      for (const name of [...names].sort()) {
        const secondary = this.#secondaries.get(name)
        if (secondary === undefined) throw new HeadraceError('internal', `There is no SQLite database '${name}' in this app.`)
        if (this.#behind.has(secondary)) await this.#catchUp(secondary)
        begun.push(secondary)
        await this.#begin(secondary)
      }
      return new SecondaryBatch(begun, this.#behind)
    } catch (error) {
      for (const secondary of begun) secondary.abort()
      throw error
    }
  }

  /** Applies what the files lack. True when none lacks anything. Throws 'disk-full' while there is no room. */
  async catchUp(): Promise<boolean> {
    for (const secondary of this.#behind) await this.#catchUp(secondary)
    return this.#behind.size === 0
  }

  /** Brings every file to disk. Returns the batch that each has, or null when a reader or a full disk does not let it. */
  checkpoint(): Map<string, number> | null {
    const batches = new Map<string, number>()
    for (const secondary of this.#secondaries.values()) {
      if (this.#behind.has(secondary) || !secondary.file.checkpoint()) return null
      secondary.file.assertNotReplaced()
      batches.set(secondary.file.name, (secondary.file.marker as FileMarker).batch)
    }
    return batches
  }

  async #begin(secondary: SecondaryFile): Promise<void> {
    const lockedAt = this.#lockedAt.get(secondary)
    this.#lockedAt.delete(secondary)
    try {
      await secondary.begin(lockedAt === undefined ? undefined : performance.now() - lockedAt < sameLockMs ? 0 : lockedWaitMs)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
      this.#lockedAt.set(secondary, performance.now())
      throw tagUnavailable(secondary.file.name, error)
    }
  }

  async #catchUp(secondary: SecondaryFile): Promise<void> {
    await secondary.redo(this.#redo.after(secondary.file.name, (secondary.file.marker as FileMarker).batch))
    this.#behind.delete(secondary)
  }
}

/** The files of one batch. */
export class SecondaryBatch {
  readonly #secondaries: readonly SecondaryFile[]
  readonly #behind: Set<SecondaryFile>
  #changed: readonly SecondaryFile[] = []

  constructor(secondaries: readonly SecondaryFile[], behind: Set<SecondaryFile>) {
    this.#secondaries = secondaries
    this.#behind = behind
  }

  get files(): AppFile[] {
    return this.#secondaries.map(({ file }) => file)
  }

  /** What home must keep in its commit. */
  prepare(batch: number): Redo[] {
    const redo = this.#secondaries.map((secondary) => ({ batch, name: secondary.file.name, changes: secondary.prepare(batch) }))
    this.#changed = this.#secondaries.filter((_, index) => redo[index]?.changes !== null)
    return redo.filter((each): each is Redo => each.changes !== null)
  }

  /** After home has decided. True when every file shows the batch; false when one is behind. Throws what ends home: it has the redo. */
  commit(): boolean {
    let failure: HeadraceError | null = null
    let isVisible = true
    for (const secondary of this.#secondaries) {
      if (!this.#changed.includes(secondary) || failure !== null) {
        secondary.abort()
        continue
      }
      if (secondary !== this.#changed[0]) crashPoint('commit.between-files')
      try {
        secondary.file.commit()
      } catch (error) {
        secondary.abort()
        this.#behind.add(secondary)
        isVisible = false
        if (!isDiskFull(error)) failure = internalSqlError(secondary.file.name, error)
      }
    }
    if (failure === null) return isVisible
    throw new HeadraceError(
      'storage-failed',
      `A decided batch could not be committed to a file: ${failure.message} The batch is stored in home. Restart the node to complete the batch.`,
      { cause: failure },
    )
  }

  abort(): void {
    for (const secondary of this.#secondaries) secondary.abort()
  }
}
