import { expect, it } from 'vitest'
import { z } from 'zod'
import { started, temporaryFolder } from '../../test/support/apps.ts'
import { accept, command, defineApp, reject } from '../index.ts'
import { copyOf } from './inputs.ts'

it.each(['rejected', 'failed'])('an input that decide() puts into its state counts once, beside a command that is %s', async (status) => {
  let saved: unknown
  const checks: string[] = []
  const add = command('cart.add', {
    input: z.object({ cart: z.string(), items: z.array(z.string().refine((item) => checks.push(item) > 0)) }),
    key: ({ cart }) => cart,
    retries: 0,
    load: () => new Map<string, string[]>(),
    decide(carts, { cart, items }) {
      if (cart === 'rejected') return reject('no')
      if (cart === 'failed') throw new Error('no')
      if (carts.has(cart)) carts.get(cart)?.push(...items)
      else carts.set(cart, items)
      return accept()
    },
    save(carts) {
      saved = carts.get('ann')
    },
  })
  const app = await started(defineApp({ name: 'shop', commands: [add], dataDir: temporaryFolder() }))
  const inputs = [
    { cart: 'ann', items: ['a'] },
    { cart: 'ann', items: ['b'] },
    { cart: status, items: [] },
  ]
  expect((await Promise.all(inputs.map((input) => app.submit(add, input)))).at(-1)).toMatchObject({ status })
  expect(saved).toEqual(['a', 'b'])
  expect(checks).toEqual(['a', 'b'])
})

it('a rejection that changes the state is found beside a constant that decide() knows by its identity', async () => {
  const gold = { name: 'gold' }
  const prices = new Map([[gold, { cents: 60 }]])
  const buy = command('plan.buy', {
    input: z.object({ plan: z.literal('gold').transform(() => gold) }),
    key: () => 'ann',
    retries: 0,
    onDeadLetter: 'skip',
    load: () => ({ balance: 100 }),
    decide(account, { plan }) {
      account.balance -= (prices.get(plan) as { cents: number }).cents
      return account.balance < 0 ? reject('poor') : accept()
    },
    save() {},
  })
  const app = await started(defineApp({ name: 'shop', commands: [buy], dataDir: temporaryFolder() }))
  const outcomes = await Promise.all([1, 2].map(() => app.submit(buy, { plan: 'gold' })))
  expect(outcomes).toMatchObject([{ status: 'committed' }, { status: 'failed' }])
})

it('a copy shares what is too wide to be a part of the request', () => {
  const pairs = Array.from({ length: 2_000 }, (_, n) => [`p${n}`, n] as const)
  const value = { map: new Map(pairs), object: Object.fromEntries(pairs), pairs, own: [1] }
  const copy = copyOf({ value, caller: null }, { input: '{"own":[1]}', caller: '' }).value as typeof value
  expect(Object.values(copy).map((part) => Object.values(value).includes(part))).toEqual([true, true, true, false])
})

it('a copy shares no plain object, array, map, set or date, and ends for what contains itself', () => {
  const value = { list: [{ n: 1 }], map: new Map([['a', { n: 1 }]]), set: new Set([1]), at: new Date(0), url: new URL('a:b') }
  const copy = copyOf({ value, caller: null }, { input: '', caller: '' }).value as typeof value
  expect(copy).toStrictEqual(value)
  const parts = ({ list, map, set, at }: typeof value): unknown[] => [list, list[0], map, map.get('a'), set, at]
  expect(parts(copy).filter((part) => parts(value).includes(part))).toEqual([])
  const ring: Record<string, unknown> = {}
  Object.assign(ring, { left: ring, right: ring })
  expect(copyOf({ value: ring, caller: null }, { input: '', caller: '' }).value).not.toBe(ring)
})
