/** Type tests for tables: the types of rows, keys and changes that a user's editor shows. */
import type { Generated, Insertable, Selectable } from 'kysely'
import { describe, expectTypeOf, it } from 'vitest'
import { z } from 'zod'
import { sqlite } from '../entries/sqlite.ts'
import { accept, command, query, type ReadDatabase, type TableWriter, table } from '../entries/index.ts'

interface Member {
  room: number
  who: string
  unread: number
}

interface Stock {
  sku: string
  left: Generated<number>
  price: string
}

const shop = sqlite('shop')
const members = table<Member>(shop, 'member').key('room', 'who')
const stock = table<Selectable<Stock>, Insertable<Stock>>(shop, 'stock').key('sku')
const log = table<{ text: string }>(shop, 'log')
const common = { input: z.object({}), key: () => 'a' }

describe('tables', () => {
  it('need a conversion for a value that no database stores, and give it the type of its property', () => {
    type Lot = { id: string; meta: { tags: string[] } | null; cents: number }
    // @ts-expect-error meta needs a conversion
    table<Lot>(shop, 'lot', { casing: 'snake_case' })
    // @ts-expect-error the default is no number
    table<Lot>(shop, 'lot', { columns: { meta: { json: true }, cents: { default: () => '0' } } })
    const lots = table<Lot, Partial<Lot>, 'id'>(shop, 'lot', {
      columns: { id: { default: () => 'a' }, meta: { json: true }, cents: { toDatabase: (cents) => cents / 100 } },
    }).key('id')
    command('a', {
      ...common,
      tables: { lots },
      async run({ tables: { lots } }) {
        lots.insert({ meta: { tags: [] } })
        expectTypeOf((await lots.get('a'))?.meta?.tags).toEqualTypeOf<string[] | undefined>()
        return accept()
      },
    })
  })

  it('give types to the rows, keys and changes in a command', () => {
    command('a', {
      ...common,
      tables: { members, stock, log },
      async run({ tables: { members, stock, log } }) {
        expectTypeOf(await members.get({ room: 1, who: 'ann' })).toEqualTypeOf<Readonly<Member> | null>()
        expectTypeOf((await stock.find({ price: '1' }))[0]?.left).toEqualTypeOf<number | undefined>()
        members.add({ room: 1, who: 'ann' }, { unread: 1 })
        stock.insert({ sku: 'pen', price: '1.50' })
        log.insert({ text: 'a' })
        // @ts-expect-error half of a key
        await members.get({ room: 1 })
        // @ts-expect-error the key is a string
        stock.delete(1)
        // @ts-expect-error a key does not change
        members.update({ room: 1, who: 'ann' }, { who: 'bob' })
        // @ts-expect-error there is no such column
        stock.update('pen', { rest: 1 })
        // @ts-expect-error price has no default
        stock.insert({ sku: 'pen' })
        // @ts-expect-error a table without a key only takes insert
        await log.find({ text: 'a' })
        return accept()
      },
    })
    // @ts-expect-error there is no such column
    table<Member>(shop, 'member').key('id')
  })

  it('give types to conditions, orders and counts', () => {
    query('a', {
      input: z.object({}),
      tables: { members, notes: table<{ id: number; text: string | null }>(shop, 'note').key('id') },
      async load(_, { members, notes }) {
        const page = await members.find(
          { room: 1, unread: { gt: 0, not: 5 }, who: { in: ['ann'] } },
          { orderBy: { unread: 'desc' }, limit: 2 },
        )
        await members.find({}, { orderBy: [{ unread: 'desc' }, { who: 'asc' }], limit: 2, after: page.at(-1) })
        expectTypeOf(await notes.count({ text: null })).toEqualTypeOf<number>()
        // @ts-expect-error unread is a number
        await members.count({ unread: { gte: '1' } })
        // @ts-expect-error unread is never null
        await members.find({ unread: null })
        // @ts-expect-error there is no such operator
        await members.find({ who: { contains: 'a' } })
        // @ts-expect-error there is no such column
        await members.find({ room: 1 }, { orderBy: { read: 'asc' } })
        // @ts-expect-error half of a key
        await members.find({ room: 1 }, { after: { who: 'ann' } })
      },
    })
  })

  it('accept any column if they have no type argument', () => {
    command('a', {
      ...common,
      tables: { posts: table(shop, 'post').key('id'), likes: table(shop, 'liked').key('post', 'fan') },
      async run({ tables: { posts, likes } }) {
        likes.insert({ post: 'a', fan: 'b' })
        posts.upsert({ id: 'a', likes: 1 }, { add: ['likes'] })
        posts.update('a', { likes: 1 })
        return accept([await posts.get('a'), await likes.get({ post: 'a', fan: 'b' })])
      },
    })
  })

  it('give nextId the type of the id column', () => {
    expectTypeOf<TableWriter<{ id: number; at: Date }, 'id' | 'at'>['nextId']>().returns.resolves.toEqualTypeOf<number>()
    expectTypeOf<TableWriter<{ id: string; at: Date }, 'id' | 'at'>['nextId']>().returns.resolves.toEqualTypeOf<string>()
    void (async <R extends { id: number }>(rows: TableWriter<R, 'id'>, row: R) => {
      const id: R['id'] = await rows.nextId()
      rows.insert({ ...row, id })
    })
  })

  it('are read-only in a query', () => {
    query('a', {
      input: z.object({}),
      tables: { stock },
      databases: { shop },
      async load(_, { stock, shop }) {
        expectTypeOf(shop).toEqualTypeOf<ReadDatabase>()
        // @ts-expect-error a query only reads
        stock.delete('pen')
        return stock.get('pen')
      },
    })
  })
})
