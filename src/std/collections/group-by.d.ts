/** Refines a type of the standard library, for all of our source. */
interface MapConstructor {
  /** No group is empty, which TypeScript's own declaration does not show. */
  groupBy<Key, Item>(items: Iterable<Item>, keyOf: (item: Item, index: number) => Key): Map<Key, [Item, ...Item[]]>
}
