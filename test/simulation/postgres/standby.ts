/**
 * A simulated PostgreSQL standby with asynchronous replication. It receives each commit some time after the primary has
 * acknowledged the commit, and it can replace the primary.
 */
import { world } from '../world.ts'
import type { Server } from './contract.ts'
import type { Key } from './transaction.ts'
import type { Row } from './wire.ts'

/** The maximum replication lag of the standby, in milliseconds. */
export const lagMsMax = 5_000

export type Changes = ReadonlyMap<string, ReadonlyMap<Key, Row | null>>

/** A commit that the standby did not receive, with the new and the previous values of the changed rows. */
interface LostCommit {
  readonly at: number
  readonly changes: Changes
  readonly before: Changes
}

export class Standby {
  #commits: LostCommit[] = []

  /** Records a commit. Must be called before the rows change, because it saves their previous values. */
  recordCommit({ table }: Pick<Server, 'table'>, changes: Changes): void {
    const { now: at } = world
    const before = new Map(
      [...changes].map(([name, rows]) => [name, new Map([...rows.keys()].map((key) => [key, table(name).get(key) ?? null]))]),
    )
    this.#commits.push({ at, changes, before })
    if ((this.#commits[100]?.at ?? at) < at - lagMsMax) this.#commits = this.#commits.filter((commit) => commit.at >= at - lagMsMax)
  }

  /** Receives all commits so far, so that no failover loses them. */
  catchUp(): void {
    this.#commits = []
  }

  /** Undoes the commits of the last `lagMs` milliseconds, which the standby has not received. Returns these commits, newest first. */
  takeOver({ table }: Pick<Server, 'table'>, lagMs: number): readonly LostCommit[] {
    const since = (this.#commits.at(-1)?.at ?? 0) - lagMs
    const lost = this.#commits.filter(({ at }) => at > since).reverse()
    this.#commits = []
    for (const { before } of lost)
      for (const [name, rows] of before)
        for (const [key, row] of rows) {
          if (row === null) table(name).delete(key)
          else table(name).set(key, row)
        }
    return lost
  }
}
