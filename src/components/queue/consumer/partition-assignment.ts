/**
 * Divides the ordered partitions of a topic among the consumers of a group. Each consumer needs to know only the number
 * of consumers.
 *
 * With p partitions and c consumers, each consumer may hold ⌊p/c⌋ of the first c·⌊p/c⌋ partitions, and one of the
 * remaining partitions. As a result, every partition is assigned, the shares differ by at most one, and no leader is
 * needed.
 */
import { sharedPartition } from '../contract.ts'

export class PartitionAssignment {
  readonly #perConsumer: number
  readonly #firstRemainder: number

  constructor(partitions: number, consumers: number) {
    this.#perConsumer = Math.floor(partitions / consumers)
    this.#firstRemainder = this.#perConsumer * consumers
  }

  allows(held: readonly number[], partition: number): boolean {
    const isRemainder = partition >= this.#firstRemainder
    const sameKind = held.filter((each) => each !== sharedPartition && each >= this.#firstRemainder === isRemainder)
    return sameKind.length < (isRemainder ? 1 : this.#perConsumer)
  }

  /** Returns the partitions that must be released. Those that come earlier in `held` are kept first. */
  excess(held: readonly number[]): number[] {
    const retained: number[] = []
    const surplus: number[] = []
    for (const partition of held) (partition === sharedPartition || this.allows(retained, partition) ? retained : surplus).push(partition)
    return surplus
  }
}
