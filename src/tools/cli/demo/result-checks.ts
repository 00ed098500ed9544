/**
 * Verifies a flash sale from the outside. It compares the client's requests and responses with the contents of the
 * three databases.
 *
 * Each check states a property of the whole sale, and counts the violations of that property. This file never queries
 * Headrace, so a bug in Headrace cannot hide itself by returning a matching response.
 */
import type { OrderRow, SaleState } from './read-sale-state.ts'
import { findOrderViolations, findWrongRejections } from './order-sequence-check.ts'
import { orderId, orderIndex, orderInput, type SalePlan } from './sale-data-generator.ts'
import type { OrderRecords } from './order-records.ts'

/** The result of fetching the outcomes again from /outcomes, and comparing them with the responses that the client received. */
export interface OutcomeCheck {
  readonly checked: number
  /** The ids of accepted requests for which /outcomes returned no outcome. */
  readonly missing: readonly string[]
  /** The ids of orders whose stored outcome differs from the response that the client received. */
  readonly different: readonly string[]
}

export interface Check {
  readonly name: string
  readonly ok: boolean
  /** A short text with the numbers that the check found. */
  readonly found: string
  /** A few examples of the items that violate the check, such as order ids. */
  readonly examples: readonly string[]
}

export interface Verdict {
  readonly ok: boolean
  readonly checks: readonly Check[]
  /** The number of orders that were committed, according to their responses. */
  readonly accepted: number
  readonly rejected: number
  /** The number of orders that were neither committed nor rejected, including orders that became dead letters. */
  readonly unanswered: number
  /** The number of units sold, according to the order rows. */
  readonly sold: number
  /** The total revenue in cents, according to the order rows. */
  readonly revenue: number
  /** The number of accepted requests that are missing from the databases or from /outcomes. */
  readonly lost: number
  /** The number of order rows that repeat the id of an earlier row. */
  readonly duplicated: number
  /** The number of units sold in excess of the initial stock. */
  readonly oversold: number
  /** The number of SKUs and buyers whose stock or balance does not match their order rows. */
  readonly halfWritten: number
  /** The number of order rows that should not exist, because the order was rejected, failed, or was never sent. */
  readonly unexpected: number
  /** The number of orders that were applied out of sequence within their key. */
  readonly disordered: number
  /** The number of orders that were rejected although the stock or the buyer's balance at that time did not justify the rejection. */
  readonly wronglyRejected: number
}

export interface SaleEvidence {
  readonly plan: SalePlan
  readonly record: OrderRecords
  readonly state: SaleState
  readonly outcomes: OutcomeCheck
  /** The number of transactions that are still prepared. Null if no database can have prepared transactions. */
  readonly inDoubt: number | null
  /** The number of orders that were deliberately sent twice with the same id, and how many of them received two different responses. */
  readonly repeats: { readonly sent: number; readonly different: number }
  /** `failures` are the error codes of the requests that failed during the rolling restart. Null if none was requested. */
  readonly restart: { readonly restarted: number; readonly failures: readonly string[] } | null
}

export function verifySale(evidence: SaleEvidence): Verdict {
  const { plan, record, state, outcomes, inDoubt, repeats, restart } = evidence
  const rows = state.orders
  const sold = sum(rows, (row) => row.quantity)
  const revenue = sum(rows, (row) => row.price * row.quantity)
  const initialStock = sum(plan.items, (item) => item.stock)
  const remainingStock = sum([...state.items.values()], (item) => item.remaining)
  const initialMoney = sum(plan.wallets, (wallet) => wallet.balance)
  const remainingMoney = sum([...state.wallets.values()], (wallet) => wallet.balance)

  const negative = [
    ...[...state.items].filter(([, item]) => item.remaining < 0),
    ...[...state.wallets].filter(([, wallet]) => wallet.balance < 0),
  ].map(([key]) => key)
  const duplicates = duplicateIds(rows)
  const oversold = unitsBeyondStock(plan, rows)
  const inconsistent = inconsistentKeys(plan, state)
  const missing = missingRows(plan, record, rows)
  const unexpected = unexpectedRows(plan, record, rows)
  const disordered = findOrderViolations(plan, record, rows)
  const wronglyRejected = findWrongRejections(plan, record, state)
  const unanswered = plan.orders - record.count('committed') - record.count('rejected')

  const checks: Check[] = [
    check(
      'every order got an outcome',
      unanswered === 0,
      unanswered === 0 ? `${formatInteger(plan.orders)} of ${formatInteger(plan.orders)}` : `${formatInteger(unanswered)} without one`,
    ),
    check(
      'stock conserved',
      initialStock - remainingStock === sold,
      `${formatInteger(initialStock - remainingStock)} units gone, ${formatInteger(sold)} in orders`,
    ),
    check('nothing oversold', oversold === 0, `${formatInteger(oversold)} units beyond the stock`),
    check(
      'money conserved',
      initialMoney - remainingMoney === revenue,
      `${formatMoney(initialMoney - remainingMoney)} spent, ${formatMoney(revenue)} in orders`,
    ),
    check('nothing below zero', negative.length === 0, `${formatInteger(negative.length)} negative stock levels or balances`, negative),
    check(
      'nothing half-written',
      inconsistent.length === 0,
      `${formatInteger(plan.items.length)} SKUs and ${formatInteger(plan.wallets.length)} buyers, ${formatInteger(inconsistent.length)} do not add up`,
      inconsistent,
    ),
    check(
      'each id once',
      duplicates.length === 0,
      `${formatInteger(rows.length)} order rows, ${formatInteger(duplicates.length)} duplicated`,
      duplicates,
    ),
    check(
      'each accepted order found',
      missing.length === 0,
      `${formatInteger(record.count('committed'))} accepted, ${formatInteger(missing.length)} not in the databases`,
      missing,
    ),
    check('no other order found', unexpected.length === 0, `${formatInteger(unexpected.length)} rows too many`, unexpected),
    check(
      'each outcome kept',
      outcomes.missing.length + outcomes.different.length === 0,
      `${formatInteger(outcomes.checked)} looked up, ${formatInteger(outcomes.missing.length)} unknown, ${formatInteger(outcomes.different.length)} changed`,
      [...outcomes.missing, ...outcomes.different],
    ),
    check(
      'repeats answered alike',
      repeats.different === 0,
      `${formatInteger(repeats.sent)} sent twice, ${formatInteger(repeats.different)} different responses`,
    ),
    check('order per key kept', disordered.length === 0, `${formatInteger(disordered.length)} out of order`, disordered),
    check(
      'no order refused wrongly',
      wronglyRejected.length === 0,
      `${formatInteger(record.count('rejected'))} rejected, ${formatInteger(wronglyRejected.length)} without reason`,
      wronglyRejected,
    ),
    ...(inDoubt === null ? [] : [check('nothing left in doubt', inDoubt === 0, `${formatInteger(inDoubt)} still prepared`)]),
    ...(restart === null
      ? []
      : [
          check(
            'no request failed in a restart',
            restart.failures.length === 0,
            `${formatInteger(restart.restarted)} nodes restarted, ${formatInteger(restart.failures.length)} requests failed`,
            restart.failures,
          ),
        ]),
  ]
  return {
    ok: checks.every((check) => check.ok),
    checks,
    accepted: record.count('committed'),
    rejected: record.count('rejected'),
    unanswered,
    sold,
    revenue,
    lost: missing.length + outcomes.missing.length,
    duplicated: duplicates.length,
    oversold,
    halfWritten: inconsistent.length,
    unexpected: unexpected.length,
    disordered: disordered.length,
    wronglyRejected: wronglyRejected.length,
  }
}

const examplesMax = 5

function check(name: string, ok: boolean, found: string, violations: readonly string[] = []): Check {
  return { name, ok, found, examples: violations.slice(0, examplesMax) }
}

function duplicateIds(rows: readonly OrderRow[]): string[] {
  const seen = new Set<string>()
  const duplicates: string[] = []
  for (const { id } of rows) {
    if (seen.has(id)) duplicates.push(id)
    seen.add(id)
  }
  return duplicates
}

function unitsBeyondStock(plan: SalePlan, rows: readonly OrderRow[]): number {
  const soldOf = sumByKey(
    rows,
    (row) => row.sku,
    (row) => row.quantity,
  )
  return sum(plan.items, (item) => Math.max(0, (soldOf.get(item.sku) ?? 0) - item.stock))
}

/**
 * The decrease of a SKU's stock must equal the units in its orders, and that of a buyer's balance the cost of the
 * buyer's orders.
 */
function inconsistentKeys(plan: SalePlan, state: SaleState): string[] {
  const soldOf = sumByKey(
    state.orders,
    (row) => row.sku,
    (row) => row.quantity,
  )
  const spentOf = sumByKey(
    state.orders,
    (row) => row.buyer,
    (row) => row.price * row.quantity,
  )
  const items = plan.items.filter(
    (item) => item.stock - (state.items.get(item.sku)?.remaining ?? Number.NaN) !== (soldOf.get(item.sku) ?? 0),
  )
  const wallets = plan.wallets.filter(
    (wallet) => wallet.balance - (state.wallets.get(wallet.buyer)?.balance ?? Number.NaN) !== (spentOf.get(wallet.buyer) ?? 0),
  )
  return [...items.map((item) => item.sku), ...wallets.map((wallet) => wallet.buyer)]
}

/** Returns the ids of the orders that were reported to the client as committed, but whose row is missing or has different values. */
function missingRows(plan: SalePlan, record: OrderRecords, rows: readonly OrderRow[]): string[] {
  const rowOf = new Map(rows.map((row) => [row.id, row]))
  const missing: string[] = []
  for (let index = 0; index < plan.orders; index++) {
    if (record.kindOf(index) !== 'committed') continue
    const row = rowOf.get(orderId(index))
    const input = orderInput(plan, index)
    const price = plan.items[plan.skuOf[index] as number]?.price
    const same =
      row !== undefined &&
      row.sku === input.sku &&
      row.buyer === input.buyer &&
      row.quantity === input.quantity &&
      row.price === price &&
      row.position === record.positionOf[index]
    if (!same) missing.push(orderId(index))
  }
  return missing
}

/** Returns the ids of the rows whose order was never sent, or was reported to the client as rejected or failed. */
function unexpectedRows(plan: SalePlan, record: OrderRecords, rows: readonly OrderRow[]): string[] {
  const allowed = (id: string): boolean => {
    const index = orderIndex(plan, id)
    const kind = index === null ? 'none' : record.kindOf(index)
    return kind !== 'none' && kind !== 'rejected' && kind !== 'failed'
  }
  return rows.filter((row) => !allowed(row.id)).map((row) => row.id)
}

function sum<T>(items: readonly T[], amountOf: (item: T) => number): number {
  let total = 0
  for (const item of items) total += amountOf(item)
  return total
}

function sumByKey<T>(items: readonly T[], keyOf: (item: T) => string, amountOf: (item: T) => number): Map<string, number> {
  const totals = new Map<string, number>()
  for (const item of items) totals.set(keyOf(item), (totals.get(keyOf(item)) ?? 0) + amountOf(item))
  return totals
}

const integerFormat = new Intl.NumberFormat('en-US')
const formatInteger = (value: number): string => integerFormat.format(value)
const moneyFormat = new Intl.NumberFormat('en-US', { minimumFractionDigits: 2, maximumFractionDigits: 2 })
const formatMoney = (cents: number): string => moneyFormat.format(cents / 100)
