import * as fc from 'fast-check'
import { describe, expect, it } from 'vitest'
import { impureRejections, snapshotState } from './rejection-mutation-check.ts'

/**
 * Decides a batch against a state and then runs the purity check, as the owner does. Returns the indexes of the
 * commands that changed the state although they were rejected.
 */
function impureIndexes<State, Input>(state: State, inputs: readonly Input[], decide: (state: State, input: Input) => boolean): number[] {
  const before = snapshotState(state)
  const accepted = inputs.map((input) => decide(state, input))
  if (before === null) return []
  return impureRejections(before, state, accepted, (copy, index) => decide(copy as State, inputs[index] as Input))
}

interface Shop {
  left: Map<string, number>
  buyers: Set<string>
  totals: { sold: number; byBuyer: Record<string, number[]> }
}
interface Order {
  readonly sku: string
  readonly buyer: string
  readonly quantity: number
  /** The part of the state that decide() modifies before it rejects the order. */
  readonly spoils: 'nothing' | 'map' | 'set' | 'nested' | 'array' | 'addition'
}

const newShop = (left: number): Shop => ({
  left: new Map([
    ['a', left],
    ['b', left],
  ]),
  buyers: new Set(),
  totals: { sold: 0, byBuyer: {} },
})

function buy(shop: Shop, { sku, buyer, quantity, spoils }: Order): boolean {
  const left = shop.left.get(sku) ?? 0
  if (left < quantity) {
    if (spoils === 'map') shop.left.set(sku, left - quantity)
    if (spoils === 'set') shop.buyers.add(`${buyer}!`)
    if (spoils === 'nested') shop.totals.sold += quantity
    if (spoils === 'array') shop.totals.byBuyer[buyer] = [...(shop.totals.byBuyer[buyer] ?? []), -1]
    if (spoils === 'addition') shop.left.set(`${sku}?`, 0)
    return false
  }
  shop.left.set(sku, left - quantity)
  shop.buyers.add(buyer)
  shop.totals.sold += quantity
  shop.totals.byBuyer[buyer] = [...(shop.totals.byBuyer[buyer] ?? []), quantity]
  return true
}

const order = (spoils: Order['spoils']): fc.Arbitrary<Order> =>
  fc.record({
    sku: fc.constantFrom('a', 'b'),
    buyer: fc.constantFrom('x', 'y', 'z'),
    quantity: fc.integer({ min: 1, max: 5 }),
    spoils: fc.constant(spoils),
  })

describe('a decide() that rejects before its first change', () => {
  it('is never reported as impure, for any orders and with maps, sets and nested state', async () => {
    await fc.assert(
      fc.property(
        fc.nat(30),
        fc.array(order('nothing'), { maxLength: 40 }),
        (left, orders) => void expect(impureIndexes(newShop(left), orders, buy)).toEqual([]),
      ),
    )
  })

  it('is never reported as impure if its decisions are random', async () => {
    await fc.assert(
      fc.property(fc.array(fc.boolean(), { minLength: 1, maxLength: 60 }), (coins) => {
        let toss = 0
        const decide = (state: { heads: number }): boolean => {
          if (coins[toss++ % coins.length] !== true) return false
          state.heads += 1
          return true
        }
        expect(impureIndexes({ heads: 0 }, coins, decide)).toEqual([])
      }),
    )
  })

  it('is never reported as impure if the state cannot be copied', () => {
    const withFunction = { left: 1, log: (): void => undefined }
    expect(snapshotState(withFunction)).toBeNull()
    expect(impureIndexes(withFunction, [2, 1, 2], (state, quantity) => quantity <= state.left)).toEqual([])
  })

  it('is never reported as impure if the state is a class instance, whose copy has no methods', () => {
    class Stock {
      left = 3
      take(quantity: number): boolean {
        if (quantity > this.left) return false
        this.left -= quantity
        return true
      }
    }
    expect(impureIndexes(new Stock(), [2, 2, 1, 1], (stock, quantity) => stock.take(quantity))).toEqual([])
  })

  it('is never reported as impure if it rejects all commands or none', () => {
    expect(impureIndexes(newShop(0), [{ sku: 'a', buyer: 'x', quantity: 1, spoils: 'nothing' }], buy)).toEqual([])
    expect(impureIndexes(newShop(9), [{ sku: 'a', buyer: 'x', quantity: 1, spoils: 'map' }], buy)).toEqual([])
  })
})

describe('a decide() that changes the state and then rejects', () => {
  for (const spoils of ['map', 'set', 'nested', 'array', 'addition'] as const) {
    it(`is detected, and only the responsible commands are reported (${spoils})`, async () => {
      const spoiled: Order = { sku: 'a', buyer: 'x', quantity: 99, spoils }
      await fc.assert(
        fc.property(fc.array(order('nothing'), { maxLength: 20 }), fc.nat(20), (orders, at) => {
          const place = Math.min(at, orders.length)
          const batch = [...orders.slice(0, place), spoiled, ...orders.slice(place)]
          expect(impureIndexes(newShop(8), batch, buy)).toEqual([place])
        }),
      )
    })
  }

  it('is detected for several commands in one batch', () => {
    const bad: Order = { sku: 'b', buyer: 'y', quantity: 50, spoils: 'set' }
    const other: Order = { sku: 'a', buyer: 'z', quantity: 50, spoils: 'nested' }
    const good: Order = { sku: 'a', buyer: 'x', quantity: 1, spoils: 'nothing' }
    expect(impureIndexes(newShop(5), [good, bad, good, other, good], buy)).toEqual([1, 3])
  })

  it('is detected for the first command of a batch', () => {
    expect(impureIndexes(newShop(0), [{ sku: 'a', buyer: 'x', quantity: 1, spoils: 'map' }], buy)).toEqual([0])
  })
})
