/**
 * The SQLite files of the app beside home, in a batch: what they change goes
 * into the commit of home as redo, and then they commit, without fsync.
 *
 * When the disk has no room for one of them, the batch is decided all the same:
 * the file is *behind*, and no batch begins on it before it has its redo.
 *
 * One that another program keeps locked is *away*, as a server can be: its commands
 * make way for others (owner/outage.ts), and only the first batch waits for it.
 */
import { crashPoint } from '../../std/crash-point.ts'
import { HeadraceError } from '../../std/errors.ts'
import { markedAway } from '../failures.ts'
import { type AppFile, isFull, ownError } from './file.ts'
import type { Mark } from './mark.ts'
import type { Member } from './member.ts'
import type { Redo, RedoLog } from './redo.ts'

/** A file that is away is not waited for so long after the last try; later for a moment, as its lock may be another one. In milliseconds. */
const sameLockMs = 1_000
const awayWaitMs = 100

export class Members {
  readonly #members: ReadonlyMap<string, Member>
  readonly #redo: RedoLog
  /** Those that home has decided a batch for that they could not take. */
  readonly #behind = new Set<Member>()
  /** Those that were locked when a batch last wanted them, and when that was. */
  readonly #away = new Map<Member, number>()

  constructor(members: ReadonlyMap<string, Member>, redo: RedoLog) {
    this.#members = members
    this.#redo = redo
  }

  get files(): AppFile[] {
    return [...this.#members.values()].map(({ file }) => file)
  }

  /** Begins on these databases, in one order always. */
  async begin(names: readonly string[]): Promise<MemberBatch> {
    const begun: Member[] = []
    try {
      for (const name of [...names].sort()) {
        const member = this.#members.get(name)
        if (member === undefined) throw new HeadraceError('internal', `There is no SQLite database '${name}' in this app.`)
        if (this.#behind.has(member)) await this.#catchUp(member)
        begun.push(member)
        await this.#begin(member)
      }
      return new MemberBatch(begun, this.#behind)
    } catch (error) {
      for (const member of begun) member.abort()
      throw error
    }
  }

  /** Applies what the files lack. True when none lacks anything. Throws 'disk-full' while there is no room. */
  async catchUp(): Promise<boolean> {
    for (const member of this.#behind) await this.#catchUp(member)
    return this.#behind.size === 0
  }

  /** Brings every file to disk. Returns the batch that each has, or null when a reader or a full disk does not let it. */
  move(): Map<string, number> | null {
    const has = new Map<string, number>()
    for (const member of this.#members.values()) {
      if (this.#behind.has(member) || !member.file.checkpoint()) return null
      member.file.mustBeThere()
      has.set(member.file.name, (member.file.mark as Mark).batch)
    }
    return has
  }

  async #begin(member: Member): Promise<void> {
    const lockedAt = this.#away.get(member)
    this.#away.delete(member)
    try {
      await member.begin(lockedAt === undefined ? undefined : performance.now() - lockedAt < sameLockMs ? 0 : awayWaitMs)
    } catch (error) {
      if (!HeadraceError.is(error) || error.code !== 'sql-busy') throw error
      this.#away.set(member, performance.now())
      throw markedAway(member.file.name, error)
    }
  }

  async #catchUp(member: Member): Promise<void> {
    for (const { changes, batch } of this.#redo.after(member.file.name, (member.file.mark as Mark).batch)) await member.redo(changes, batch)
    this.#behind.delete(member)
  }
}

/** The files of one batch. */
export class MemberBatch {
  readonly #members: readonly Member[]
  readonly #behind: Set<Member>
  #changed: readonly Member[] = []

  constructor(members: readonly Member[], behind: Set<Member>) {
    this.#members = members
    this.#behind = behind
  }

  get files(): AppFile[] {
    return this.#members.map(({ file }) => file)
  }

  /** What home must keep in its commit. */
  prepare(batch: number): Redo[] {
    const redo = this.#members.map((member) => ({ batch, name: member.file.name, changes: member.prepare(batch) }))
    this.#changed = this.#members.filter((_, index) => redo[index]?.changes !== null)
    return redo.filter((each): each is Redo => each.changes !== null)
  }

  /** After home has decided. True when every file shows the batch; false when one is behind. Throws what ends home: it has the redo. */
  commit(): boolean {
    let failure: HeadraceError | null = null
    let shown = true
    for (const member of this.#members) {
      if (!this.#changed.includes(member) || failure !== null) {
        member.abort()
        continue
      }
      if (member !== this.#changed[0]) crashPoint('commit.between-files')
      try {
        member.file.commit()
      } catch (error) {
        member.abort()
        this.#behind.add(member)
        shown = false
        if (!isFull(error)) failure = ownError(member.file.name, error)
      }
    }
    if (failure === null) return shown
    throw new HeadraceError(
      'storage-failed',
      `A decided batch could not be committed to a file: ${failure.message} Home has it; start the node again, and the batch is completed.`,
      { cause: failure },
    )
  }

  abort(): void {
    for (const member of this.#members) member.abort()
  }
}
