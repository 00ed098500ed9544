/**
 * A model of how evenly a load balancer spreads requests over nodes. With a perfectly even spread, each of M nodes
 * receives N / M of N requests.
 *
 * A balancer assigns work in pieces: single requests, connections or keys. If pieces with the sizes w₁ … w_k are
 * assigned to M nodes at random, a node receives Σw / M on average, with the standard deviation √(Σw²·(M - 1)) / M.
 * Thousands of single requests spread evenly. A few connections do not, and neither does a load with one hot key,
 * because the largest piece dominates Σw².
 */
export interface Spread {
  readonly mean: number
  /** The standard deviation of the number of requests that one node receives. */
  readonly deviation: number
}

/** The expected load per node for pieces of the given sizes. */
export function spreadOf(sizes: readonly number[], nodes: number): Spread {
  const sum = sizes.reduce((total, size) => total + size, 0)
  const squares = sizes.reduce((total, size) => total + size ** 2, 0)
  return { mean: sum / nodes, deviation: Math.sqrt(squares * (nodes - 1)) / nodes }
}

/** The expected load per node for pieces of equal size. */
export function evenSpread(requests: number, pieces: number, nodes: number): Spread {
  return { mean: requests / nodes, deviation: pieces === 0 ? 0 : (requests * Math.sqrt((nodes - 1) / pieces)) / nodes }
}
