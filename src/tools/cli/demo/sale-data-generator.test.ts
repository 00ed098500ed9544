import { describe, expect, it } from 'vitest'
import { orderId, orderIndex, orderInput, planSale } from './sale-data-generator.ts'

const options = { seed: 1, orders: 5_000, skus: 8, buyers: 100, stock: null }

describe('the plan of a flash sale', () => {
  it('is the same for the same seed, and differs for a different seed', () => {
    expect(planSale(options)).toEqual(planSale(options))
    expect(planSale({ ...options, seed: 2 }).buyerOf).not.toEqual(planSale(options).buyerOf)
  })

  it('has orders for one to five units from all buyers, with the highest demand for the first SKU', () => {
    const plan = planSale(options)
    const inputs = Array.from({ length: plan.orders }, (_, index) => orderInput(plan, index))
    expect(new Set(inputs.map((input) => input.quantity))).toEqual(new Set([1, 2, 3, 4, 5]))
    expect(new Set(inputs.map((input) => input.buyer)).size).toBe(100)
    const demand = plan.items.map(({ sku }) => inputs.filter((input) => input.sku === sku).length)
    expect(Math.max(...demand)).toBe(demand[0])
    expect(Math.min(...demand)).toBeGreaterThan(0)
  })

  it('has stock for about half of the demand, unless the stock option is set', () => {
    const stockOf = (plan: ReturnType<typeof planSale>): number => plan.items.reduce((sum, item) => sum + item.stock, 0)
    expect(stockOf(planSale(options))).toBeCloseTo(5_000 * 1.5, -2)
    expect(stockOf(planSale({ ...options, stock: 7 }))).toBe(56)
    expect(stockOf(planSale({ ...options, stock: 0 }))).toBe(0)
  })

  it('has stock for half of the orders that follow the crowd', () => {
    expect(planSale({ ...options, skus: 1, crowd: 2_000 }).items[0]?.stock).toBe((2_000 + 1_500) * 3)
  })

  it('is valid for the smallest possible sale', () => {
    const plan = planSale({ seed: 3, orders: 1, skus: 1, buyers: 1, stock: null })
    expect(orderInput(plan, 0)).toMatchObject({ sku: 'sku-1', buyer: 'buyer-1' })
    expect(plan.wallets[0]?.balance).toBeGreaterThan(0)
  })

  it('recognises its own order ids and no other ids', () => {
    const plan = planSale(options)
    expect(orderIndex(plan, orderId(4_999))).toBe(4_999)
    for (const foreign of ['order-5000', 'order-', 'order-01', 'order-1.0', 'put-1', ''])
      expect(orderIndex(plan, foreign), foreign).toBe(null)
  })
})
