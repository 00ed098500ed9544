/**
 * Checks that the orders of each key were applied in the correct sequence. It uses three sources: the sequence in which
 * the rows were written, the client's timestamps, and the reasons for rejections.
 */
import type { OrderRow, SaleState } from './read-sale-state.ts'
import { orderId, type SalePlan } from './sale-data-generator.ts'
import type { OrderRecords } from './order-records.ts'

/**
 * Returns the ids of the orders that were applied out of sequence. Two rules are checked:
 *
 * - The rows of a SKU must have increasing positions, in the sequence in which they were written.
 * - If an order was sent after the response to another order for the same SKU had arrived, the later order must have
 *   the greater position. This is real-time order, as in linearizability (M. Herlihy and J. Wing, 1990).
 */
export function findOrderViolations(plan: SalePlan, record: OrderRecords, rows: readonly OrderRow[]): string[] {
  return [...writtenOutOfOrder(rows), ...completedOutOfOrder(plan, record)]
}

function writtenOutOfOrder(rows: readonly OrderRow[]): string[] {
  const last = new Map<string, number>()
  const violations: string[] = []
  for (const row of rows) {
    if (row.position <= (last.get(row.sku) ?? Number.NEGATIVE_INFINITY)) violations.push(row.id)
    last.set(row.sku, row.position)
  }
  return violations
}

function completedOutOfOrder(plan: SalePlan, record: OrderRecords): string[] {
  const violations: string[] = []
  for (const indexes of decidedPerSku(plan, record)) {
    // The orders are sorted by position. If order A got its response before order B was sent, A must come before B.
    let latestSent = Number.NEGATIVE_INFINITY
    for (const index of indexes) {
      if ((record.completedAt[index] as number) < latestSent) violations.push(orderId(index))
      latestSent = Math.max(latestSent, record.sentAt[index] as number)
    }
  }
  return violations
}

/** Returns the indexes of each SKU's committed and rejected orders, sorted by the command position in their outcomes. */
function decidedPerSku(plan: SalePlan, record: OrderRecords): number[][] {
  const perSku: number[][] = plan.items.map(() => [])
  for (let index = 0; index < plan.orders; index++) {
    const kind = record.kindOf(index)
    if (kind === 'committed' || kind === 'rejected') perSku[plan.skuOf[index] as number]?.push(index)
  }
  for (const indexes of perSku) indexes.sort((a, b) => (record.positionOf[a] as number) - (record.positionOf[b] as number))
  return perSku
}

/**
 * Returns the ids of the orders that were rejected without a valid reason.
 *
 * The stock of a SKU at a given position can be computed from the earlier rows, because only orders for that SKU change
 * it. 'sold-out' is valid only if the remaining stock was less than the ordered quantity. 'insufficient-funds' is valid
 * only if there was enough stock and the buyer could not pay. Balances only decrease, so a buyer who can pay at the end
 * of the sale could also pay earlier. No other rejection code is valid in this sale.
 */
export function findWrongRejections(plan: SalePlan, record: OrderRecords, state: SaleState): string[] {
  const soldAt = new Map<string, OrderRow[]>(plan.items.map((item) => [item.sku, []]))
  for (const row of state.orders) soldAt.get(row.sku)?.push(row)
  for (const sold of soldAt.values()) sold.sort((a, b) => a.position - b.position)

  const wrong: string[] = []
  for (const [sku, indexes] of decidedPerSku(plan, record).entries()) {
    const item = plan.items[sku] as SalePlan['items'][number]
    const sold = soldAt.get(item.sku) ?? []
    let remaining = item.stock
    let next = 0
    for (const index of indexes) {
      if (record.kindOf(index) !== 'rejected') continue
      const position = record.positionOf[index] as number
      while (next < sold.length && (sold[next] as OrderRow).position < position) {
        remaining -= (sold[next] as OrderRow).quantity
        next += 1
      }
      const quantity = plan.quantityOf[index] as number
      const buyer = plan.wallets[plan.buyerOf[index] as number]?.buyer ?? ''
      const couldPay = (state.wallets.get(buyer)?.balance ?? 0) >= item.price * quantity
      const code = record.codeOf(index)
      const isJustified =
        code === 'sold-out' ? remaining < quantity : code === 'insufficient-funds' ? remaining >= quantity && !couldPay : false
      if (!isJustified) wrong.push(orderId(index))
    }
  }
  return wrong
}
