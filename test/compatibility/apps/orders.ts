/** The inputs of the orders in the stored test data, by command id. */
export const waiting = ['waiting-1', 'waiting-2', 'waiting-3'] as const

export const inputs = {
  sold: { sku: 'a', units: 2 },
  refused: { sku: 'a', units: 9 },
  /** An order from a different tenant. */
  acme: { units: 1, sku: 'a', note: 'Grüße, "😀" \\ \u0000' },
  /** A dead letter that blocks its key. The next two orders wait behind this dead letter. */
  dead: { sku: 'b', units: 1 },
  'behind-1': { sku: 'b', units: 2 },
  'behind-2': { sku: 'b', units: 3 },
  /** A dead letter that does not block its key. */
  skipped: { sku: 'c', units: 1 },
  /** An order that has failed once and waits for its retry. The next order waits behind this order. */
  retried: { sku: 'd', units: 1 },
  'after-retry': { sku: 'd', units: 2 },
  /**
   * The node was killed just after the decision to commit this order. The other SQLite files do not contain the order
   * yet, its branches on servers are still prepared, and its event is not yet published.
   */
  decided: { sku: 'e', units: 1 },
  'waiting-1': { sku: 'e', units: 2 },
  'waiting-2': { sku: 'e', units: 3 },
  'waiting-3': { sku: 'e', units: 4 },
}
