import * as fc from 'fast-check'
import { expect, test } from 'vitest'
import { refillPerSecond, reserveMax, RetryBudget } from './retry-budget.ts'

type Step = 'call' | 'retry' | number
const steps = fc.array(fc.oneof(fc.constant<Step>('call'), fc.constant<Step>('retry'), fc.integer({ min: 0, max: 3_000 })), {
  maxLength: 1_000,
})

test('the retries in any interval never exceed the reserve plus the deposits of calls plus the refill over time', async () => {
  await fc.assert(
    fc.property(steps, fc.double({ min: 0, max: 2, noNaN: true }), (sequence, share) => {
      const budget = new RetryBudget(share, 0)
      let now = 0
      // The retries that were granted minus the amount that was added to the budget, for the worst interval that ends at the current step.
      let debt = 0
      for (const step of sequence) {
        if (step === 'call') {
          budget.deposit()
          debt -= share
        } else if (step === 'retry') {
          if (budget.tryWithdraw(now)) debt += 1
        } else {
          now += step
          debt -= (step / 1_000) * refillPerSecond
        }
        expect(debt).toBeLessThanOrEqual(reserveMax + 1e-6)
        debt = Math.max(0, debt)
      }
    }),
  )
})

test('no retry is refused until as many retries as the reserve holds have been granted', async () => {
  await fc.assert(
    fc.property(steps, (sequence) => {
      const budget = new RetryBudget(0, 0)
      let now = 0
      let retries = 0
      for (const step of sequence) {
        if (step === 'call') budget.deposit()
        else if (step !== 'retry') now += step
        else if (retries++ < reserveMax) expect(budget.tryWithdraw(now)).toBe(true)
      }
    }),
  )
})

test('an exhausted budget refuses retries, and is refilled by new calls and over time', () => {
  const budget = new RetryBudget(0.5, 0)
  for (let taken = 0; taken < reserveMax; taken++) expect(budget.tryWithdraw(0)).toBe(true)
  expect(budget.tryWithdraw(0)).toBe(false)
  budget.deposit()
  expect(budget.tryWithdraw(0)).toBe(false)
  budget.deposit()
  expect(budget.tryWithdraw(0)).toBe(true)
  expect(budget.tryWithdraw(1_000 / refillPerSecond)).toBe(true)
  expect(budget.tryWithdraw(1_000 / refillPerSecond)).toBe(false)
})

test('a budget with an infinite share never refuses a retry', () => {
  const budget = new RetryBudget(Number.POSITIVE_INFINITY, 0)
  for (let taken = 0; taken < 2 * reserveMax; taken++) expect(budget.tryWithdraw(0)).toBe(true)
})
