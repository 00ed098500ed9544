// needs: postgres
/** An app on tables that an ORM created: constraints, generated ids, lists in SQL, a schema for Headrace, and a test on SQLite. */
import assert from 'node:assert/strict'
import { accept, command, defineApp, query } from 'headrace'
import { postgres } from 'headrace/postgres'
import { createTestApp } from 'headrace/testing'
import { z } from 'zod'

const { POSTGRES_URL } = process.env

function shopWith(idColumn: string) {
  const schema = `
    create table if not exists customer (id ${idColumn}, mail text not null unique, visits integer not null, referrer text not null);
    create table if not exists coupon (code text primary key not null);`
  const shop = postgres('shop', { url: POSTGRES_URL, schema, headraceSchema: 'ops' })

  const visit = command('customer.visit', {
    input: z.object({ mail: z.string(), referrer: z.string() }),
    key: ({ mail }) => mail,
    databases: { shop },
    async run({ input, databases: { shop } }) {
      const [customer] = await shop.upsertMany<{ id: number }>('customer', 'mail', [{ ...input, visits: 1 }], {
        add: ['visits'],
        insertOnly: ['referrer'],
        returning: ['id'],
      })
      return accept({ id: customer?.id })
    },
  })

  const issue = command('coupon.issue', {
    input: z.object({ code: z.string() }),
    key: ({ code }) => code,
    databases: { shop },
    constraints: { coupon_pkey: 'code-taken', 'coupon.code': 'code-taken' },
    run: async ({ input, databases: { shop } }) => accept(await shop.insertMany('coupon', [input], { returning: ['code'] })),
  })

  const customers = query('customer.list', {
    input: z.object({ mails: z.array(z.string()) }),
    databases: { shop },
    load: ({ mails }, { shop }) => shop.sql`select mail, visits, referrer from customer where mail in (${mails}) order by mail`,
  })

  const limits = { deadLettersMax: 1_000, deadEventsMax: 1_000, handlerTimeoutMs: 30_000 }
  return { shop, visit, issue, customers, app: defineApp({ name: 'shop', commands: [visit, issue], queries: [customers], ...limits }) }
}

const onServer = shopWith('serial primary key')
const participant = await onServer.shop.connect()
await participant.migrate()
await participant.close()
await onServer.app.start()

const onSqlite = shopWith('integer primary key')
const testApp = await createTestApp(onSqlite.app, { onSqlite: true })

for (const { app, visit, issue, customers } of [onServer, { ...onSqlite, app: testApp }]) {
  for (const referrer of ['search', 'newsletter']) {
    const outcome = await app.submit(visit, { mail: 'ann', referrer })
    assert.deepEqual(outcome.status === 'committed' && outcome.result, { id: 1 })
  }
  await app.submit(visit, { mail: 'bob', referrer: 'search' })
  assert.deepEqual(await app.query(customers, { mails: ['ann', 'cy'] }), [{ mail: 'ann', visits: 2, referrer: 'search' }])
  assert.deepEqual(await app.query(customers, { mails: [] }), [])

  const issued = await app.submit(issue, { code: 'spring' })
  assert.deepEqual(issued.status === 'committed' && issued.result, [{ code: 'spring' }])
  const repeated = await app.submit(issue, { code: 'spring' })
  assert.equal(repeated.status === 'rejected' && (repeated.code satisfies 'code-taken'), 'code-taken')
  await app.stop()
}
