import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { tagKeyPrefix } from '../../home/cluster-contract.ts'
import { invalidationsIn } from '../../home/postgres/cluster-statements.ts'
import { ChangeHistory } from './change-history.ts'
import { type Change, changeIn, keysOf, type Read } from './tags.ts'
import { WatchedReads } from './watched-reads.ts'

const tables = [1, 2]
const [tableTag, columnTag, valueTag] = [fc.constantFrom(...tables), fc.nat(2), fc.nat(5)]
const anyChange = fc
  .tuple(fc.array(fc.tuple(tableTag, fc.uniqueArray(columnTag)), { maxLength: 2 }), fc.array(valueTag, { maxLength: 3 }))
  .map(([written, values]): Change => ({ tables: new Map(written), values: new Set(values) }))
const anyRead: fc.Arbitrary<Read> = fc.tuple(
  tableTag,
  fc.array(fc.tuple(columnTag, fc.array(valueTag, { maxLength: 2 })), { maxLength: 2 }),
)
const affects = ({ tables, values }: Change, [table, equalities]: Read): boolean =>
  tables.has(table) &&
  equalities.every(([column, wanted]) => !tables.get(table)?.includes(column) || wanted.some((each) => values.has(each)))

test('the index finds exactly the affected reads, and the history misses none', async () => {
  const property = fc.property(fc.array(anyRead), fc.array(anyChange), anyChange, (reads, earlier, change) => {
    const [index, history, notified] = [new WatchedReads(), new ChangeHistory(), new Set<Read>()]
    for (const read of reads) index.watch([read], () => notified.add(read))
    for (const each of earlier) history.add(each)
    history.add(change)
    index.notify(change)
    for (const read of reads) {
      expect([notified.has(read), history.hasChanged([read], earlier.length)]).toEqual([affects(change, read), affects(change, read)])
      if (earlier.some((each) => affects(each, read))) expect(history.hasChanged([read], 0)).toBe(true)
    }
  })
  await fc.assert(property, { numRuns: 200 })
})

test('the keys of several batches, mixed with any text, affect every read that one of the batches affects', async () => {
  const junk = fc.array(
    fc.stringMatching(/^[tv]?[0-3,]*.?$/).map((text) => tagKeyPrefix + text),
    { maxLength: 2 },
  )
  const property = fc.property(fc.array(anyChange, { maxLength: 3 }), junk, anyRead, (changes, texts, read) => {
    const merged = changeIn([...changes.flatMap(keysOf), ...texts], tables)
    return affects(merged, read) || !changes.some((change) => affects(change, read))
  })
  await fc.assert(property, { numRuns: 500 })
})

test('a node distrusts an unfinished batch of an owner with other live tables, up to the commit that removes it', () => {
  const row = (batch: number, unfinished: string[][]) => [
    { server: 1, owner: 'a -', epoch: 1, batch, tagged: true, keys: null, unfinished: JSON.stringify(unfinished) },
  ]
  let since = invalidationsIn(row(1, []), null, 'mine').seen
  const invalidatesAll = (batch: number, unfinished: string[][]): boolean => {
    const { seen, keys } = invalidationsIn(row(batch, unfinished), since, 'mine')
    since = seen
    return keys?.includes(tagKeyPrefix) !== false
  }
  const steps = [invalidatesAll(2, [['mine']]), invalidatesAll(2, [['other']]), invalidatesAll(3, []), invalidatesAll(4, [])]
  expect(steps).toEqual([false, true, true, false])
})
