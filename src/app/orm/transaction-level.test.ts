import { expect, it } from 'vitest'
import { TransactionLevel } from './transaction-level.ts'

it('leaves no ended transaction for a waiting one to wait for, however deeply they nest', () => {
  const top = new TransactionLevel(null)
  const levels = [top.openInner()]
  for (let depth = 1; depth < 50_000; depth++) levels.push((levels.at(-1) as TransactionLevel).openInner())
  levels[0]?.close()
  expect(top).toMatchObject({ isOpen: true, inner: null })
  expect(levels.some(({ isOpen, inner }) => isOpen || inner !== null)).toBe(false)
})
