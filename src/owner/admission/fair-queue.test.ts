import * as fc from 'fast-check'
import { expect, it } from 'vitest'
import { FairQueue } from './fair-queue.ts'

/** An item is written as its tenant, its key and a number, such as `ax1`. */
const itemOf = (name: string) => ({ name, entry: { tenant: name.charAt(0), key: name.charAt(1) } })
type Item = ReturnType<typeof itemOf>

function queueOf(names: string): FairQueue<Item> {
  const queue = new FairQueue<Item>()
  for (const name of names.split(' ')) queue.add(itemOf(name))
  return queue
}

function drain(queue: FairQueue<Item>): Item[] {
  const items: Item[] = []
  for (let item = queue.nextTurn(); item !== undefined; item = queue.nextTurn()) {
    queue.delete(item)
    items.push(item)
  }
  return items
}

it.each([
  ['one key of tenants with equal use keeps its order of arrival', 'cx ax dx bx', 'cx ax dx bx'],
  ['a hot key does not delay another key of its tenant', 'ax1 ax2 ax3 ax4 ay', 'ax1 ax2 ay ax3 ax4'],
  ['a key that many tenants want does not delay another key', 'ax bx cx dx ey', 'ax ey bx cx dx'],
  ['a heavy tenant does not delay another tenant on its key', 'ax1 ax2 ax3 bx', 'ax1 bx ax2 ax3'],
  ['a tenant with many keys gets no larger share', 'ap aq ar as bx1 bx2', 'ap bx1 aq bx2 ar as'],
])('%s', (_, arrivals, expected) => {
  expect(drain(queueOf(arrivals)).map(({ name }) => name)).toEqual(expected.split(' '))
})

it.each([
  ['the same tenant and key', 'ax ax ax ax ax ax', 'ax', 6],
  ['another key', 'ax ax ax ax ax ax', 'ay', 3],
  ['another tenant', 'ap aq ar as at au', 'bp', 1],
  ['a key that many tenants want', 'ax bx cx dx ex fx', 'gx', 6],
  ['another key than many tenants want', 'ax bx cx dx ex fx', 'gy', 1],
  ['a second item beside a key that many tenants want', 'ax bx cx dx ex fx gx hx ix jx ky', 'ky', 8],
  ['a crowd without anything in common', 'ap bq cr ds et fu', 'gx', 6],
])('counts the items ahead of %s', (_, queued, arrival, expected) => {
  expect(queueOf(queued).countAhead(itemOf(arrival).entry)).toBe(expected)
})

it('returns every item that was not deleted once, and in order for each tenant and key', async () => {
  const step = fc.oneof(fc.stringMatching(/^[abc][xyz]$/), fc.nat(), fc.constant(null))
  await fc.assert(
    fc.property(fc.array(step, { maxLength: 80, size: 'max' }), (steps) => {
      const queue = new FairQueue<Item>()
      const waiting: Item[] = []
      const takeNext = (): void => {
        const item = queue.nextTurn()
        expect(item).toBe(waiting.find(({ name }) => name === (item?.name ?? name)))
        if (item !== undefined) queue.delete(waiting.splice(waiting.indexOf(item), 1)[0] as Item)
      }
      for (const each of steps) {
        if (each === null) takeNext()
        else if (typeof each === 'string') queue.add(waiting[waiting.push(itemOf(each)) - 1] as Item)
        else for (const item of waiting.splice(each % 8, 1)) queue.delete(item)
      }
      while (waiting.length > 0) takeNext()
      expect(drain(queue)).toEqual([])
    }),
  )
})
