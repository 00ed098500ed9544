/**
 * Type tests for commands and queries. The types of inputs, results, rejection codes and databases are inferred from
 * the definition, and reach the value that the caller receives.
 */
import { describe, expectTypeOf, it } from 'vitest'
import { z } from 'zod'
import { sqlite } from '../entries/sqlite.ts'
import {
  type App,
  type Applied,
  accept,
  type Command,
  command,
  type Database,
  type DatabaseHandle,
  defineApp,
  type Identity,
  type Outcome,
  query,
  type ReadDatabase,
  reject,
  type Row,
  type Submitted,
} from '../entries/index.ts'

const stock = sqlite('stock')
const orders = sqlite('orders')
declare const app: App

const buy = command('order.buy', {
  input: z.object({ sku: z.string(), quantity: z.int().default(1) }),
  key: (order) => {
    expectTypeOf(order).toEqualTypeOf<{ sku: string; quantity: number }>()
    return order.sku
  },
  databases: { stock, orders },
  invalidates: (order) => [`stock:${order.sku}`],
  async load(batch, databases) {
    expectTypeOf(batch).toEqualTypeOf<readonly Submitted<{ sku: string; quantity: number }>[]>()
    expectTypeOf(databases).toEqualTypeOf<{ readonly stock: Database; readonly orders: Database }>()
    return { left: new Map<string, number>() }
  },
  decide(state, order, submitted) {
    expectTypeOf(state).toEqualTypeOf<{ left: Map<string, number> }>()
    expectTypeOf(order).toEqualTypeOf<{ sku: string; quantity: number }>()
    expectTypeOf(submitted.id).toEqualTypeOf<string>()
    if (order.quantity > 5) return reject('too-many')
    if (!state.left.has(order.sku)) return reject('sold-out', 'none left')
    return accept({ orderId: submitted.id, left: 3 })
  },
  async save(state, accepted, databases) {
    expectTypeOf(state.left).toEqualTypeOf<Map<string, number>>()
    expectTypeOf(accepted).toEqualTypeOf<readonly Applied<{ sku: string; quantity: number }, { orderId: string; left: number }>[]>()
    await databases.stock.updateMany('stock', 'sku', [])
    // @ts-expect-error wallet is no database of this command
    await databases.wallet.updateMany('wallet', 'id', [])
  },
})

const pay = command('wallet.pay', {
  input: z.object({ amount: z.coerce.number() }),
  key: () => 'all',
  databases: { purse: stock },
  async run({ input, databases, id, signal }) {
    expectTypeOf(input).toEqualTypeOf<{ amount: number }>()
    expectTypeOf(databases).toEqualTypeOf<{ readonly purse: Database }>()
    expectTypeOf(id).toEqualTypeOf<string>()
    expectTypeOf(signal).toEqualTypeOf<AbortSignal>()
    // @ts-expect-error stock is named purse here
    void databases.stock
    if (input.amount < 0) return reject('negative')
    return accept({ balance: input.amount })
  },
})

describe('a load / decide / save command', () => {
  it('infers its name, input, validated input, result and rejection codes', () => {
    expectTypeOf(buy).toExtend<
      Command<
        'order.buy',
        { sku: string; quantity?: number | undefined },
        { sku: string; quantity: number },
        { orderId: string; left: number },
        'too-many' | 'sold-out'
      >
    >()
  })

  it('resolves to an outcome with its result type or one of its rejection codes', () => {
    const submitted = app.submit(buy, { sku: 'a' })
    expectTypeOf(submitted).resolves.toEqualTypeOf<Outcome<{ orderId: string; left: number }, 'too-many' | 'sold-out'>>()
    void submitted.then((outcome) => {
      if (outcome.status === 'committed') expectTypeOf(outcome.result.orderId).toEqualTypeOf<string>()
      else if (outcome.status === 'rejected') expectTypeOf(outcome.code).toEqualTypeOf<'too-many' | 'sold-out'>()
      else expectTypeOf(outcome.detail).toEqualTypeOf<string>()
      // @ts-expect-error only a committed command has a result
      void outcome.result
    })
  })

  it('accepts only its own input type and known options', () => {
    void app.submit(buy, { sku: 'a', quantity: 2 })
    // @ts-expect-error the sku is missing
    void app.submit(buy, { quantity: 2 })
    // @ts-expect-error a sku is a text
    void app.submit(buy, { sku: 7 })
    // @ts-expect-error there is no such field
    void app.submit(buy, { sku: 'a', colour: 'red' })
    // @ts-expect-error enqueue takes the same
    void app.enqueue(buy, {})
    // @ts-expect-error there is no such option
    void app.submit(buy, { sku: 'a' }, { ids: 'x' })
  })

  it('accepts a string literal for an enum field', () => {
    const sort = command('a', { input: z.object({ by: z.enum(['name', 'age']) }), key: () => 'k', run: () => accept() })
    void app.submit(sort, { by: 'age' })
    // @ts-expect-error there is no such word
    void app.submit(sort, { by: 'size' })
  })

  it('needs all three handlers, and a key that is a string or a number', () => {
    const input = z.object({ sku: z.string() })
    // @ts-expect-error save is missing
    command('a', { input, key: ({ sku }) => sku, load: () => 1, decide: () => accept() })
    // @ts-expect-error both forms at once
    command('a', { input, key: ({ sku }) => sku, run: () => accept(), load: () => 1, decide: () => accept(), save: () => undefined })
    // @ts-expect-error a key is no object
    command('a', { input, key: (value) => value, run: () => accept() })
    // @ts-expect-error there is no such field in the input
    command('a', { input, key: ({ id }) => id, run: () => accept() })
  })

  it('needs a decide function that synchronously returns accept() or reject()', () => {
    const rest = { input: z.object({}), key: () => 'k', load: () => 1, save: () => undefined }
    // @ts-expect-error a promise is no decision
    command('a', { ...rest, decide: async () => accept() })
    // @ts-expect-error neither is a bare result
    command('a', { ...rest, decide: () => ({ orderId: 1 }) })
  })
})

describe('a run command', () => {
  it('infers the input type both before and after validation', () => {
    expectTypeOf(pay).toExtend<Command<'wallet.pay', { amount: unknown }, { amount: number }, { balance: number }, 'negative'>>()
    expectTypeOf(app.submit(pay, { amount: '5' })).resolves.toEqualTypeOf<Outcome<{ balance: number }, 'negative'>>()
  })

  it('receives no databases if it declares none', () => {
    command('a', {
      input: z.object({}),
      key: () => 'k',
      run: ({ databases }) => {
        expectTypeOf<keyof typeof databases>().toEqualTypeOf<never>()
        return accept()
      },
    })
  })

  it('has no rejection codes if it never rejects, and a null result if it returns none', () => {
    const plain = command('a', { input: z.object({}), key: () => 'k', run: () => accept() })
    expectTypeOf(app.submit(plain, {})).resolves.toEqualTypeOf<Outcome<null, never>>()
  })

  it('accepts only database handles as databases', () => {
    command('a', { input: z.object({}), key: () => 'k', databases: { stock }, run: () => accept() })
    // @ts-expect-error a name is no database
    command('a', { input: z.object({}), key: () => 'k', databases: { stock: 'stock' }, run: () => accept() })
  })
})

describe('the caller of a command', () => {
  const caller = z.object({ id: z.string(), admin: z.boolean().default(false) })
  type User = { id: string; admin: boolean }

  it('has the output type of the caller schema in every handler, and is unknown without a schema', () => {
    const send = command('a', {
      input: z.object({ to: z.string() }),
      caller,
      key: (_input, from) => {
        expectTypeOf(from).toEqualTypeOf<Identity<User>>()
        return from.caller.id
      },
      invalidates: ({ to }, from) => [to, from.caller.id],
      load: (batch) => batch.map((each) => each.caller.id),
      decide: (state, { to }, command) => {
        expectTypeOf(state).toEqualTypeOf<string[]>()
        expectTypeOf(command).toEqualTypeOf<Submitted<{ to: string }, User>>()
        return accept({ to })
      },
      save: (_state, accepted) => void expectTypeOf(accepted).toEqualTypeOf<readonly Applied<{ to: string }, { to: string }, User>[]>(),
    })
    expectTypeOf(app.submit(send, { to: 'b' }, { tenant: 't', caller: { id: 'a' } })).resolves.toEqualTypeOf<
      Outcome<{ to: string }, never>
    >()
    command('b', {
      input: z.object({}),
      key: () => 'k',
      run: ({ caller }) => {
        expectTypeOf(caller).toEqualTypeOf<unknown>()
        return accept()
      },
    })
    query('c', { input: z.object({}), caller, load: (_input, _databases, from) => expectTypeOf(from).toEqualTypeOf<Identity<User>>() })
  })
})

describe('a query', () => {
  const left = query('stock.left', {
    input: z.object({ sku: z.string(), least: z.coerce.number().optional() }),
    key: ({ sku }) => `stock:${sku}`,
    databases: { stock },
    load: async ({ sku, least }, databases) => {
      expectTypeOf(sku).toEqualTypeOf<string>()
      expectTypeOf(least).toEqualTypeOf<number | undefined>()
      expectTypeOf(databases).toEqualTypeOf<{ readonly stock: ReadDatabase }>()
      // @ts-expect-error a query only reads
      void databases.stock.insertMany
      return { sku, left: 3 }
    },
  })

  it('infers its input and result types', () => {
    expectTypeOf(app.query(left, { sku: 'a' })).resolves.toEqualTypeOf<{ sku: string; left: number }>()
    // @ts-expect-error the sku is missing
    void app.query(left, {})
  })

  it('has the type of its result as JSON', () => {
    const resultOf = <Result>(result: Result) => app.query(query('a', { input: z.null(), load: () => result }), null)
    interface Bid {
      at: Date
      tags: string[]
      closedAt?: Date | null
    }
    type Tree = { children: Tree[] }
    expectTypeOf(resultOf<Bid[]>([])).resolves.toEqualTypeOf<{ at: string; tags: string[]; closedAt?: string | null }[]>()
    expectTypeOf(resultOf<number | undefined>(1)).resolves.toEqualTypeOf<number | null>()
    expectTypeOf(resultOf<Tree>({ children: [] })).resolves.toEqualTypeOf<Tree>()
    expectTypeOf(resultOf<Row[]>([])).resolves.toEqualTypeOf<Row[]>()
    expectTypeOf(resultOf<unknown>(1)).resolves.toBeUnknown()
  })
})

describe('constraints of a command', () => {
  const common = { input: z.object({ file: z.string() }), key: () => 'k', run: () => (Math.random() < 1 ? accept() : reject('closed')) }
  type CodesOf<C extends { readonly types?: { readonly code: string } }> = NonNullable<C['types']>['code']

  it('add their codes to the rejection codes of the handlers', () => {
    const add = command('item.add', { ...common, constraints: { item_file_key: 'file-taken', item_pkey: 'id-taken' } })
    expectTypeOf<CodesOf<typeof add>>().toEqualTypeOf<'closed' | 'file-taken' | 'id-taken'>()
  })

  it('add no codes if none are declared, regardless of the contextual type of the command', () => {
    const listed = <C extends Command<string, { file: string }, { file: string }>>(commands: readonly C[]): C => commands[0] as C
    const add = listed([command('item.add', common)])
    expectTypeOf<CodesOf<typeof add>>().toEqualTypeOf<'closed'>()
  })
})

describe('a database', () => {
  it('has its name in its type', () => {
    expectTypeOf(stock).toExtend<DatabaseHandle<'stock'>>()
    // @ts-expect-error there is no such option
    sqlite('a', { path: 'x' })
  })

  it('returns rows of the requested type', () => {
    const read = (database: ReadDatabase) => database.selectIn<{ sku: string; left: number }>('stock', 'sku', ['a'])
    expectTypeOf(read).returns.resolves.toEqualTypeOf<{ sku: string; left: number }[]>()
    // @ts-expect-error a list is no value
    const write = (database: Database) => database.insertMany('t', [{ a: [1] }])
    void write
  })
})

describe('an app', () => {
  it('accepts commands of any types, but no unknown option and no query in place of a command', () => {
    expectTypeOf(defineApp({ name: 'shop', commands: [buy, pay], batchCommandsMax: 5 })).toExtend<App>()
    // @ts-expect-error there is no such option
    defineApp({ name: 'shop', commands: [], batchComandsMax: 5 })
    // @ts-expect-error a query is no command
    defineApp({ name: 'shop', commands: [query('a', { input: z.object({}), load: () => 1 })] })
  })
})
