/** Changes the count of a key. A key whose count reaches zero is deleted, so `has` tells whether any are left. */
export function adjustCount<K>(counts: Map<K, number>, key: K, change: 1 | -1): void {
  const count = (counts.get(key) ?? 0) + change
  if (count === 0) counts.delete(key)
  else counts.set(key, count)
}
