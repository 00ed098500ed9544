import { inspect } from 'node:util'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { accept, command, defineApp, reject } from '../../entries/index.ts'
import { createRandom } from '../../std/random.ts'
import { InputSnapshot, withBorrowedInputs } from './input-snapshot.ts'

it.each(['rejected', 'failed'])(
  'an input that decide() stores in its state is applied once, when another command of the batch is %s',
  async (status) => {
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
    const app = await startForTest(defineApp({ name: 'shop', commands: [add], dataDir: temporaryFolder() }))
    const inputs = [
      { cart: 'ann', items: ['a'] },
      { cart: 'ann', items: ['b'] },
      { cart: status, items: [] },
    ]
    expect((await Promise.all(inputs.map((input) => app.submit(add, input)))).at(-1)).toMatchObject({ status })
    expect(saved).toEqual(['a', 'b'])
    expect(checks).toEqual(['a', 'b'])
  },
)

it('detects a rejection that changes the state, even if decide() looks up a constant by object identity', async () => {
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
  const app = await startForTest(defineApp({ name: 'shop', commands: [buy], dataDir: temporaryFolder() }))
  const outcomes = await Promise.all([1, 2].map(() => app.submit(buy, { plan: 'gold' })))
  expect(outcomes).toMatchObject([{ status: 'committed' }, { status: 'failed' }])
})

/** Runs each step as a command in one batch, followed by a command that is rejected or fails. Returns the state that was saved. */
async function savedAfter<Input, State>(
  otherStatus: string,
  load: () => State,
  steps: readonly [input: () => Input, change: (state: State, input: Input) => unknown][],
): Promise<State | undefined> {
  let saved: State | undefined
  const step = command('step', {
    input: z.int().transform((n) => ({ n, made: steps[n]?.[0]() })),
    key: ({ n }) => (n < 0 ? 'neighbour' : 'one'),
    retries: 0,
    load,
    decide(state, { n, made }) {
      if (n < 0 && otherStatus === 'rejected') return reject('no')
      if (n < 0) throw new Error('no')
      steps[n]?.[1](state, made as Input)
      return accept()
    },
    save(state) {
      saved = state
    },
  })
  const app = await startForTest(defineApp({ name: 'shop', commands: [step], dataDir: temporaryFolder() }))
  const outcomes = await Promise.all([...steps.keys(), -1].map((n) => app.submit(step, n)))
  expect(outcomes.map(({ status }) => status)).toEqual([...steps.map(() => 'committed'), otherStatus])
  return saved
}

describe.each(['rejected', 'failed'])(
  'when another command of the batch is %s, an input object that decide() stored in the state',
  (otherStatus) => {
    /**
     * Stores a first input in the state, and applies each of `changes` to it in a separate command, which has a fresh
     * input of the same shape. Returns the stored input as it was saved.
     */
    async function changed<Input>(input: () => Input, ...changes: ((held: Input, next: Input) => unknown)[]): Promise<Input | undefined> {
      class Rules {
        check(): void {}
      }
      const saved = await savedAfter<Input, { held?: Input; rules: Rules }>(otherStatus, () => ({ rules: new Rules() }), [
        [input, (state, first) => Object.assign(state, { held: first })],
        ...changes.map((change, index): [() => Input, (state: { held?: Input; rules: Rules }, next: Input) => unknown] => [
          input,
          // A copy of the state has no methods, so this call makes the purity check stop before the second change.
          (state, next) => [index > 0 && state.rules.check(), change(state.held as Input, next)],
        ]),
      ])
      return saved?.held
    }

    it('is changed only once, even if its schema has made it very large', async () => {
      const days = await changed(
        () => Array.from({ length: 2_000 }, () => ({ booked: 0 })),
        (held) => (held.at(-1) as { booked: number }).booked++,
      )
      expect(days?.at(-1)).toEqual({ booked: 1 })
    })

    it('is changed only once if only the order of its items changes', async () => {
      const turn = (held: Set<string>, _: unknown, [first = ''] = held): unknown => held.delete(first) && held.add(first)
      expect([...((await changed(() => new Set('abc'), turn)) ?? [])]).toEqual(['b', 'c', 'a'])
    })

    it('is not left in the state between two changes that cancel each other out', async () => {
      const add = (cents: number) => (held: { cents: number }) => (held.cents += cents)
      expect(await changed(() => ({ cents: 0 }), add(5), add(-5))).toEqual({ cents: 0 })
    })

    it('is not confused with an equal object from another input', async () => {
      const cart = await changed(
        () => ({ items: [] as string[] }),
        (held) => held.items.push('x'),
        (held, next) => Object.assign(held, { items: next.items }),
      )
      expect(cart).toEqual({ items: [] })
    })

    it("preserves the identity of the app's constants that it contains", async () => {
      const [tin, gold] = [{ name: 'tin' }, { name: 'gold' }]
      const left = await changed(
        () => [tin, gold],
        (held) => held.shift(),
      )
      expect(left?.[0]).toBe(gold)
    })
  },
)

const snapshotOf = (value: unknown): InputSnapshot => new InputSnapshot({ value, caller: null }, { input: '', caller: '' })

it.each([
  [2_000, 'for one command, not for each', 1],
  [20_000, 'never', 0],
])('an app constant with %i items is read %s', (length, _, times) => {
  let reads = 0
  const getOwnPropertyDescriptor = (target: object, name: string) => {
    reads += 1
    return Reflect.getOwnPropertyDescriptor(target, name)
  }
  const counted = new Proxy({ cents: 1 }, { getOwnPropertyDescriptor })
  const prices = Array.from({ length }, () => counted)
  for (let commands = 0; commands < 3; commands++) snapshotOf({ prices })
  expect(reads).toBe(times)
})

it('a snapshot calls no getter, and a restored object has the original getters, symbols, hidden fields and holes', () => {
  const currency = Symbol('currency')
  const never = (): never => expect.unreachable()
  const plan = Object.defineProperty({}, 'perks', { get: never, enumerable: true })
  const make = () =>
    Object.defineProperties({ plan, n: 1, [currency]: 'EUR', slots: new Array(3) }, { next: { get: never }, hidden: { value: 1 } })
  const value = make()
  const snapshot = snapshotOf(value)
  value.n += 1
  value.slots.push(1)
  const borrowed = withBorrowedInputs((lend) => lend(snapshot).value) as typeof value
  expect(inspect(borrowed, { showHidden: true })).toBe(inspect(make(), { showHidden: true }))
  expect(borrowed.plan === plan).toBe(true)
})

it('a snapshot restores objects that reference each other after any change, and borrowing them leaves no trace', () => {
  const format = (value: unknown): string => inspect(value, { depth: null })
  for (let seed = 1; seed <= 200; seed++) {
    const random = createRandom(seed)
    const kinds = [() => ({}), () => Object.create(null), () => [], () => new Map(), () => new Set(), () => new Date(0)]
    const objects: object[] = Array.from({ length: 6 }, () => random.pick(kinds)())
    const change = (object: object): unknown => {
      const [name, item] = [random.pick(['a', 'b', '__proto__']), random.pick([...objects, 1, Number.NaN, undefined])]
      if (Array.isArray(object)) return random.pick([() => object.push(item), () => object.reverse(), () => object.shift()])()
      if (object instanceof Map) return [object.delete(name), object.set(name, item)]
      if (object instanceof Set) return [object.delete(item), object.add(item)]
      if (object instanceof Date) return object.setTime(random.int(3))
      Reflect.deleteProperty(object, name)
      return Object.defineProperty(object, name, { value: item, enumerable: true, configurable: true, writable: true })
    }
    const changeSome = (among: readonly object[], times: number): void => {
      for (let time = 0; time < times; time++) change(random.pick(among))
    }
    changeSome(objects, 10)
    const [snapshot, before] = [snapshotOf(objects), format(objects)]
    changeSome(objects, random.int(3))
    const after = format(objects)
    withBorrowedInputs((lend) => {
      const borrowed = lend(snapshot).value as object[]
      expect(format(borrowed), `seed ${seed}`).toBe(before)
      changeSome(borrowed, 3)
    })
    expect(format(objects), `seed ${seed}`).toBe(after)
  }
})
