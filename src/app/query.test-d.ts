import { expectTypeOf, test } from 'vitest'
import { z } from 'zod'
import type { Client } from '../client/types.ts'
import { defineApp, query, reject } from '../entries/index.ts'

const input = z.string()

test('a client has no method for an internal query', () => {
  const queries = [
    query('seat.owner', { input, internal: true, load: () => 0 }),
    query('seat.price', { input, internal: false, load: () => 0 }),
    query('seat.map', { input, load: () => 0 }),
  ] as const
  const app = defineApp({ name: 'shop', commands: [], queries })
  expectTypeOf<keyof Client<typeof app>['query']['seat']>().toEqualTypeOf<'price' | 'map'>()
})

test('a result excludes rejections, and includes data that looks like one', () => {
  const seat = query('seat', { input, load: async (id) => (id === '' ? reject('missing') : id === '-' ? reject('sold', '…') : { id }) })
  expectTypeOf<NonNullable<typeof seat.types>['result']>().toEqualTypeOf<{ id: string }>()
  type Vote = { accepted: false; code: string; detail: string }
  const vote = query('vote', { input, load: () => ({}) as Vote })
  expectTypeOf<NonNullable<typeof vote.types>['result']>().toEqualTypeOf<Vote>()
})
