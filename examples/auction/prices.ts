/**
 * The rules of proxy bidding. A bid names a secret maximum, and the highest maximum leads. The price is the highest
 * maximum of any other bidder plus one step, but never more than the leader's maximum.
 *
 * An amount is a string with two decimal places, as PostgreSQL returns it. Arithmetic uses whole cents, so it is exact.
 */
import type { Bid, Lot } from './schema.ts'

type Offer = Pick<Bid, 'bidderId' | 'maximum'>

const cents = (amount: string): bigint => BigInt(amount.replace('.', ''))
const isBelow = (a: string, b: string): boolean => cents(a) < cents(b)
const sum = (a: string, b: string): string => `${cents(a) + cents(b)}`.padStart(3, '0').replace(/\d\d$/, '.$&')

export const lower = (a: string, b: string): string => (isBelow(a, b) ? a : b)

/** Returns the price and the leader after a new bid, or null if the bid is too low. `best` is the bid that has led until now. */
export function weigh({ price, step }: Pick<Lot, 'price' | 'step'>, best: Offer | undefined, { bidderId, maximum }: Offer) {
  if (best === undefined) return isBelow(maximum, price) ? null : { price, leaderId: bidderId }
  const isHigher = isBelow(best.maximum, maximum)
  // The leader may raise the maximum, which leaves the price unchanged.
  if (bidderId === best.bidderId) return isHigher ? { price, leaderId: bidderId } : null
  if (isBelow(maximum, sum(price, step))) return null
  const [first, second] = isHigher ? [maximum, best.maximum] : [best.maximum, maximum]
  return { price: lower(first, sum(second, step)), leaderId: isHigher ? bidderId : best.bidderId }
}
