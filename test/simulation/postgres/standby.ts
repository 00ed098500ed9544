/** A standby that has each commit some time after it was answered, and may take the place of its server. */
import { world } from '../world.ts'
import type { Server } from './contract.ts'
import type { Key } from './transaction.ts'
import type { Row } from './wire.ts'

/** How far it may be behind, in milliseconds. */
export const lagMsMax = 5_000

export type Changes = ReadonlyMap<string, ReadonlyMap<Key, Row | null>>

/** A commit that the standby did not get: what it changed, and how that was before. */
export interface LostCommit {
  readonly at: number
  readonly changes: Changes
  readonly before: Changes
}

export class Standby {
  #commits: LostCommit[] = []

  /** Called before the rows change. */
  recordCommit({ table }: Pick<Server, 'table'>, changes: Changes): void {
    const { now: at } = world
    const before = new Map(
      [...changes].map(([name, rows]) => [name, new Map([...rows.keys()].map((key) => [key, table(name).get(key) ?? null]))]),
    )
    this.#commits.push({ at, changes, before })
    if ((this.#commits[100]?.at ?? at) < at - lagMsMax) this.#commits = this.#commits.filter((commit) => commit.at >= at - lagMsMax)
  }

  /** Undoes what it did not get in time, the last commit first, and returns that. */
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
