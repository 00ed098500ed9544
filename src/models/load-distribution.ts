/**
 * Requests per node: N requests over M nodes are N / M for each, where they are
 * spread evenly.
 *
 * What a balancer places is single requests, connections, or keys. Let pieces of
 * the sizes w₁ … w_k come to M nodes by chance. Then a node gets Σw / M on
 * average, with the standard deviation √(Σw²·(M - 1)) / M. Thousands of requests
 * even out; a few connections do not, and neither does a key that everybody
 * wants, since Σw² is mostly the largest piece.
 */
export interface Spread {
  readonly mean: number
  /** Standard deviation of what one node gets. */
  readonly deviation: number
}

/** Of pieces by their sizes. */
export function spreadOf(sizes: readonly number[], nodes: number): Spread {
  const sum = sizes.reduce((total, size) => total + size, 0)
  const squares = sizes.reduce((total, size) => total + size ** 2, 0)
  return { mean: sum / nodes, deviation: Math.sqrt(squares * (nodes - 1)) / nodes }
}

/** Of so many pieces of one size. */
export function evenSpread(requests: number, pieces: number, nodes: number): Spread {
  return { mean: requests / nodes, deviation: pieces === 0 ? 0 : (requests * Math.sqrt((nodes - 1) / pieces)) / nodes }
}
