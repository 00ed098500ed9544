/** The orders in the stored data, by their ids. */
export const waiting = ['waiting-1', 'waiting-2', 'waiting-3'] as const

export const inputs = {
  sold: { sku: 'a', units: 2 },
  refused: { sku: 'a', units: 9 },
  /** Of another tenant. */
  acme: { units: 1, sku: 'a', note: 'Grüße, "😀" \\ \u0000' },
  /** A dead letter that blocks its key, and two that wait behind it. */
  dead: { sku: 'b', units: 1 },
  'behind-1': { sku: 'b', units: 2 },
  'behind-2': { sku: 'b', units: 3 },
  /** A dead letter that blocks nothing. */
  skipped: { sku: 'c', units: 1 },
  /** It has failed once, and waits for its next try, with one behind it. */
  retried: { sku: 'd', units: 1 },
  'after-retry': { sku: 'd', units: 2 },
  /** The node was killed after its decision: other files lack it, servers have it prepared, and its event waits. */
  decided: { sku: 'e', units: 1 },
  'waiting-1': { sku: 'e', units: 2 },
  'waiting-2': { sku: 'e', units: 3 },
  'waiting-3': { sku: 'e', units: 4 },
}
