/** Limits the size of a Map or a Set by deleting the keys that were added first, until at most `sizeMax` remain. */
export function dropOldest<Key>(collection: Map<Key, unknown> | Set<Key>, sizeMax: number): void {
  while (collection.size > sizeMax) collection.delete(collection.keys().next().value as Key)
}
