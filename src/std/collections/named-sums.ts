/** Named sums, to which several objects each contribute one number. A process-wide gauge metric reports such a sum. */
export class NamedSums {
  readonly #sums = new Map<string, number>()

  /** Returns a function that replaces the new contributor's number and returns the new sum. */
  contributor(name: string): (value: number) => number {
    let own = 0
    return (value) => {
      const sum = (this.#sums.get(name) ?? 0) + value - own
      own = value
      this.#sums.set(name, sum)
      return sum
    }
  }
}
