/** Bounds a Map or a Set: drops the keys that were added first, until at most `sizeMax` are left. */
export function dropOldest<Key>(known: Map<Key, unknown> | Set<Key>, sizeMax: number): void {
  while (known.size > sizeMax) known.delete(known.keys().next().value as Key)
}
