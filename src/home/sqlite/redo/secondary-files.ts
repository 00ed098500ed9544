/**
 * Includes the app's SQLite files other than home in a batch. Their changes are stored as redo in home's commit, and
 * then the files commit without fsync.
 *
 * If a file cannot commit because the disk is full, the batch is still decided. The file is then *behind*, and no batch
 * begins on it until its redo has been applied.
 *
 * A file that another program keeps locked is treated like an unavailable server. Other commands proceed ahead of that
 * file's commands (owner/failures/outage.ts), and only the first batch waits for the lock.
 */
import { crashPoint } from '../../../std/crash-point.ts'
import { HeadraceError } from '../../../std/errors/errors.ts'
import { tagUnavailable } from '../../batch-failures.ts'
import { type AppFile, isDiskFull, internalSqlError } from '../app-file.ts'
import type { FileMarker } from '../last-batch-marker.ts'
import type { SecondaryFile } from './secondary-file.ts'
import type { Redo, RedoLog } from './redo-log.ts'

/**
 * Within `sameLockMs` after a file was found locked, the next attempt does not wait for the lock. A later attempt waits
 * for `lockedWaitMs`, because the lock may be a new one.
 */
const sameLockMs = 1_000
const lockedWaitMs = 100

export class SecondaryFiles {
  readonly #secondaries: ReadonlyMap<string, SecondaryFile>
  readonly #redo: RedoLog
  readonly #behind = new Set<SecondaryFile>()
  /** The files that were locked at the last attempt to begin, each with the time of that attempt. */
  readonly #lockedAt = new Map<SecondaryFile, number>()

  constructor(secondaries: ReadonlyMap<string, SecondaryFile>, redo: RedoLog) {
    this.#secondaries = secondaries
    this.#redo = redo
  }

  get files(): AppFile[] {
    return [...this.#secondaries.values()].map(({ file }) => file)
  }

  /** The databases are always locked in the same order. */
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

  /** Applies missing redo to the files that are behind. Returns true if all are up to date. Throws 'disk-full'. */
  async catchUp(): Promise<boolean> {
    for (const secondary of this.#behind) await this.#catchUp(secondary)
    return this.#behind.size === 0
  }

  /** Syncs every file. Returns the last batch of each, or null if a reader or a full disk prevents a complete checkpoint. */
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

/** The files that take part in one batch. */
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

  /** Collects the redo that home must store in the batch's commit. */
  prepare(batch: number): Redo[] {
    const redo = this.#secondaries.map((secondary) => ({ batch, name: secondary.file.name, changes: secondary.prepare(batch) }))
    this.#changed = this.#secondaries.filter((_, index) => redo[index]?.changes !== null)
    return redo.filter((each): each is Redo => each.changes !== null)
  }

  /**
   * Call this after home has committed. Returns true if every file has the batch, and false if a file could not commit
   * because the disk is full. Any other failure throws 'storage-failed', after which this process stops using home. The
   * batch is not lost, because home has its redo.
   */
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
