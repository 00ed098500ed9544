/** Tests `find` and `count` on SQLite, and the checks of their arguments. */
import { describe, expect, it } from 'vitest'
import type { Step } from '../../../test/support/tables.ts'
import { accept } from '../../index.ts'
import { startItems } from './test-support/conformance.ts'
import { selectionsOn } from './test-support/selection-conformance.ts'

describe('on SQLite', () => selectionsOn('sqlite'))

describe('the arguments of find', () => {
  it('are refused with their cause, rather than ignored', async () => {
    const shop = await startItems('sqlite')
    const refusals: [unknown, unknown, string][] = [
      [{}, { orderBy: { n: 'asc' } }, 'at least one column, or a limit'],
      [{ n: undefined }, {}, "got undefined for 'n'"],
      [{ n: { gt: undefined } }, {}, "got undefined for 'n'"],
      [{ n: {} }, {}, "cannot compare 'n' with {}"],
      [{ n: { notIn: [1] } }, {}, "cannot compare 'n' with notIn"],
      [{ n: { lt: null } }, {}, 'with null, which matches no row'],
      [{ n: { in: [1, null] } }, {}, 'with null, which matches no row'],
      [{ n: { in: Array(1_001).fill(1) } }, {}, 'at most 1000 values'],
      [{ n: { not: { gt: 1 } } }, {}, "for 'n'"],
      [{ n: [1, 2] }, {}, '{ in: […] }'],
      [{ OR: [{ n: 1 }] }, {}, 'has no column "OR"'],
      [{ n: 1 }, 10, 'such as { limit: 10 }'],
      [{ n: 1 }, { take: 1 }, "has no option 'take'"],
      [{ n: 1 }, { limit: '1' }, 'a limit from 0 to 10000, not a string'],
      [{ n: 1 }, { limit: 10_001 }, 'a limit from 0 to 10000, not 10001'],
      [{ n: 1 }, { orderBy: 'n' }, 'needs orderBy as an object'],
      [{ n: 1 }, { orderBy: { n: 'DESC' } }, 'needs orderBy as an object'],
      [{ n: 1 }, { orderBy: { tags: 'asc' } }, "did you mean 'tag'"],
      [{ n: 1 }, { orderBy: { tag: 'asc' }, after: { id: 1 } }, 'with tag and id'],
    ]
    const steps = refusals.map(
      ([where, options]): Step =>
        (tables) =>
          tables.item.find(where, options),
    )
    expect(await shop.batch(...steps)).toEqual(refusals.map(([, , cause]) => expect.stringContaining(cause)))
  })

  it('may come from map, and have options that are undefined', async () => {
    const shop = await startItems('sqlite')
    const [lengths] = await shop.batch(async ({ item }) => {
      const unset = item.find({ tag: 'a' }, { orderBy: undefined, limit: undefined, after: undefined })
      return accept((await Promise.all([...[{ tag: 'a' }, { tag: 'b' }].map(item.find, item), unset])).map(({ length }) => length))
    })
    expect(lengths).toEqual([2, 1, 2])
  })
})
