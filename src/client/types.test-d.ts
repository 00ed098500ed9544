/** Type tests for the client. The names, inputs, results and rejection codes of the app are inferred from the app's type alone. */
import { describe, expectTypeOf, it } from 'vitest'
import { z } from 'zod'
import type { Outcome } from '../process/app-contract.ts'
import { accept, command, defineApp, query, reject } from '../entries/index.ts'
import type { AnyCommand } from '../app/command.ts'
import { type Client, createClient, type ClientError, type Fetch, watch } from './index.ts'

const order = z.object({ sku: z.string(), quantity: z.int().default(1) })
const app = defineApp({
  name: 'shop',
  commands: [
    command('order.buy', {
      input: order,
      key: ({ sku }) => sku,
      run: ({ input, id }) => (input.quantity > 5 ? reject('too-many') : accept({ id, at: new Date(), sku: input.sku })),
    }),
    command('order', { input: z.object({}), key: () => 'k', run: () => accept() }),
    command('order.buy-later', { input: order, key: ({ sku }) => sku, run: () => accept() }),
  ],
  queries: [query('order.buy', { input: z.object({ id: z.string() }), load: ({ id }) => ({ id, tags: ['a'] }) })],
})

const client = createClient<typeof app>({ urls: 'http://127.0.0.1:8080' })

describe('a client of an app', () => {
  it('has a method for each command, typed with its input, result and rejection codes', () => {
    const result = client.order.buy({ sku: 'a' })
    expectTypeOf(result).resolves.toEqualTypeOf<Outcome<{ readonly id: string; readonly at: string; readonly sku: string }, 'too-many'>>()
    void result.then((outcome) => {
      if (outcome.status === 'rejected') expectTypeOf(outcome.code).toEqualTypeOf<'too-many'>()
    })
    // @ts-expect-error the sku is missing
    void client.order.buy({ quantity: 2 })
    // @ts-expect-error there is no such field
    void client.order.buy({ sku: 'a', colour: 'red' })
    // @ts-expect-error there is no such command
    void client.order.sell
    void client.order.buy({ sku: 'a' }, { headers: new Headers(), signal: undefined })
    // @ts-expect-error there is no such option
    void client.order.buy({ sku: 'a' }, { ids: 'x' })
  })

  it('supports a command name that is a prefix of another name, and names with dashes', () => {
    expectTypeOf(client.order({})).resolves.toEqualTypeOf<Outcome<null, never>>()
    expectTypeOf(client.order['buy-later']({ sku: 'a' })).resolves.toEqualTypeOf<Outcome<null, never>>()
  })

  it('has the queries under client.query, even a query with the same name as a command', () => {
    expectTypeOf(client.query.order.buy({ id: '1' })).resolves.toEqualTypeOf<{ readonly id: string; readonly tags: readonly string[] }>()
    // @ts-expect-error the id is missing
    void client.query.order.buy({})
    // @ts-expect-error a query has no id of its own to be sent under
    void client.query.order.buy({ id: '1' }, { id: 'x' })
  })

  it('accepts any call if the type of the app is unknown', () => {
    // biome-ignore lint/suspicious/noExplicitAny: it is what is tested
    expectTypeOf(createClient({ urls: 'http://a' })).toEqualTypeOf<any>()
    const commands: readonly AnyCommand[] = []
    const unknown = defineApp({ name: 'a', commands })
    // biome-ignore lint/suspicious/noExplicitAny: it is what is tested
    expectTypeOf<Client<typeof unknown>>().toEqualTypeOf<any>()
  })

  it('accepts the global fetch as its fetch option', () => {
    expectTypeOf(fetch).toExtend<Fetch>()
  })
})

describe('watch', () => {
  it('takes the input of the query, and yields its result', async () => {
    for await (const result of watch(client.query.order.buy, { id: '1' }))
      expectTypeOf(result).toEqualTypeOf<{ readonly id: string; readonly tags: readonly string[] }>()
    watch(
      client.query.order.buy,
      { id: '1' },
      { headers: async () => new Headers(), onError: (error) => expectTypeOf(error).toEqualTypeOf<ClientError>() },
    )
    // @ts-expect-error the id is missing
    watch(client.query.order.buy, {})
    // @ts-expect-error there is no such field
    watch(client.query.order.buy, { id: '1', colour: 'red' })
    // @ts-expect-error a command cannot be watched
    watch(client.order.buy, { sku: 'a' })
    // @ts-expect-error this is only the prefix of a name
    watch(client.query.order, { id: '1' })
  })

  it('accepts any query if the type of the app is unknown', async () => {
    for await (const result of watch(createClient({ urls: '/' }).query.a, { b: 1 })) expectTypeOf(result).toBeAny()
  })
})
