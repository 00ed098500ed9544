/**
 * Follows the README of `examples/beside`, using the real Prisma. Prisma downloads its schema engine from outside npm,
 * so the test runs the SQL of the migrations itself.
 */
import { execFile } from 'node:child_process'
import { cpSync, readdirSync, readFileSync } from 'node:fs'
import path from 'node:path'
import { promisify } from 'node:util'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { type CliProcess, spawnHeadrace, temporaryFolder } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { installingEnvironment } from '../support/certificate-authorities.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { installMsMax } from './installed-app.ts'

const example = path.join(root, 'examples/beside')
const readme = readFileSync(path.join(example, 'README.md'), 'utf8')
const [setUp = '', starts = '', requests = '', waitingSql = ''] = [...readme.matchAll(/^```\w+\n(.*?)^```/gms)].map(([, text]) => text)
const missing = serverMissing('postgres')

const temporary = temporaryFolder()
const started: CliProcess[] = []
let database: pg.Pool
let environment: Record<string, string>

interface Shop extends CliProcess {
  readonly url: string
}

async function sh(commands: string): Promise<string> {
  const env = { ...installingEnvironment(), ...environment }
  const { stdout } = await promisify(execFile)('sh', ['-ec', commands], { cwd: temporary.path, env, timeout: installMsMax }).catch(
    (error: Error & { stdout: string }) => Promise.reject(new Error(error.message + error.stdout)),
  )
  return stdout
}

async function applyMigrations(): Promise<void> {
  const folder = path.join(example, 'prisma/migrations')
  const names = readdirSync(folder).filter((name) => !name.endsWith('.toml'))
  for (const name of names.toSorted()) await database.query(readFileSync(path.join(folder, name, 'migration.sql'), 'utf8'))
}

/** Runs the command of `npm start` directly, so that signals from the test reach the app instead of npm. */
async function start(orders: 'old' | 'new'): Promise<Shop> {
  expect(starts).toMatch(new RegExp(`^ORDERS=${orders} PORT=\\d+ npm start$`, 'm'))
  const { scripts } = JSON.parse(readFileSync(path.join(example, 'package.json'), 'utf8')) as { scripts: { start: string } }
  const running = spawnHeadrace(scripts.start.split(' ').slice(1), {
    cwd: temporary.path,
    environment: { ...environment, ORDERS: orders, PORT: '0' },
  })
  started.push(running)
  return { ...running, url: (await running.line(/^listening on /)).replace('listening on ', '') }
}

async function order({ url }: Shop, key: string, productId: string, customer = 'ann'): Promise<string> {
  const response = await fetch(`${url}/orders`, {
    method: 'POST',
    headers: { customer, 'idempotency-key': key },
    body: JSON.stringify({ productId, quantity: 1 }),
  })
  const { orderId, error } = (await response.json()) as Record<string, string>
  return `${response.status} ${orderId ?? error}`
}

const addProduct = (id: string, stock: number) => database.query(`insert into "Product" values ($1, $1, 9.99, $2, now())`, [id, stock])

async function booksOf(id: string): Promise<{ stock: number; orders: string[] }> {
  const { rows } = await database.query(
    `select stock, array(select '201 ' || id from "Order" where "productId" = $1) as orders from "Product" where id = $1`,
    [id],
  )
  return { stock: rows[0].stock, orders: rows[0].orders.toSorted() }
}

describe.skipIf(missing !== null)(`the shop with Prisma ${missing ?? ''}`.trim(), () => {
  let old: Shop
  let moved: Shop

  beforeAll(async () => {
    const url = await newDatabase('postgres')
    database = new pg.Pool({ connectionString: url })
    environment = {
      DATABASE_URL: url,
      // Prevent Prisma from downloading anything or sending telemetry, and prevent npm from rebuilding the linked Headrace package.
      PRISMA_SCHEMA_ENGINE_BINARY: '/bin/false',
      CHECKPOINT_DISABLE: '1',
      npm_config_ignore_scripts: 'true',
      npm_config_audit: 'false',
      npm_config_prefer_offline: 'true',
    }
    cpSync(example, temporary.path, { recursive: true, filter: (file) => !/node_modules|generated|package-lock/.test(path.basename(file)) })
    await sh(`npm pkg set 'dependencies.headrace=file:${root}'`)
    const [before = '', after = ''] = setUp.split('npx prisma migrate deploy\n')
    await sh(before)
    await applyMigrations()
    await sh(after)
    old = await start('old')
    moved = await start('new')
  }, installMsMax)

  afterAll(async () => {
    for (const { child } of started) child.kill('SIGKILL')
    await Promise.all(started.map(({ ended }) => ended))
    await database.end()
    temporary.drop()
  })

  test('has no type errors', async () => {
    expect(await sh(`'${path.join(root, 'node_modules/typescript-7/bin/tsc')}'`)).toBe('')
  })

  test('creates no Headrace tables in the schema public, which Prisma manages', async () => {
    const { rows } = await database.query(`select tablename from pg_tables where schemaname = 'public' order by 1`)
    expect(rows.map(({ tablename }) => tablename)).toEqual(['Customer', 'Order', 'Product'])
  })

  test('returns the responses that the README shows', async () => {
    const output = await sh(requests.replaceAll('127.0.0.1:3000', old.url).replaceAll('127.0.0.1:3001', moved.url))
    expect(/^(\{"orderId":"[\w-]+"\})\1(.*)$/.exec(output)?.[2]).toBe(/^# (.*)$/m.exec(requests)?.[1] ?? '')
  })

  test('rejects invalid orders with the same responses in the old code and the new code', async () => {
    await addProduct('gone', 0)
    for (const shop of [old, moved]) {
      const responses = await Promise.all([order(shop, 'a', 'gone'), order(shop, 'b', 'none'), order(shop, 'c', 'tea', 'nobody')])
      expect(responses).toEqual(['409 sold-out', '409 product-unknown', '409 customer-unknown'])
    }
  })

  test('sells each unit once when every request is sent to both the old code and the new code', async () => {
    await addProduct('hot', 100)
    const keys = Array.from({ length: 130 }, (_, n) => `hot-${n}`)
    const sold: string[] = []
    const buyer = async (_: unknown, n: number): Promise<void> => {
      const [first, second] = n % 2 === 0 ? [old, moved] : [moved, old]
      for (let key = keys.pop(); key !== undefined; key = keys.pop()) {
        const sent = order(first, key, 'hot')
        if (n % 4 < 2) await sent
        const [response, again] = await Promise.all([sent, order(second, key, 'hot')])
        expect(again).toBe(response)
        if (response !== '409 sold-out') sold.push(response)
      }
    }
    await Promise.all(Array.from({ length: 16 }, buyer))
    expect(sold).toHaveLength(100)
    expect(await booksOf('hot')).toEqual({ stock: 0, orders: sold.toSorted() })
  })

  test('applies each waiting command once after the switch back to the old code', async () => {
    const waiting = async (): Promise<unknown> => (await database.query(waitingSql)).rows[0]
    await addProduct('held', 10)
    const holder = await database.connect()
    await holder.query(`begin; select from "Product" where id = 'held' for update`)
    const keys = ['held-1', 'held-2', 'held-3']
    const inFlight = Promise.allSettled(keys.map((key) => order(moved, key, 'held')))
    await expect.poll(waiting).toMatchObject({ waiting: '3' })
    for (const { child } of [moved, old]) child.kill('SIGKILL')
    await inFlight
    await holder.query('rollback')
    holder.release()

    old = await start('old')
    await expect.poll(waiting).toEqual({ waiting: '0', dead: '0', events: '0' })
    const books = await booksOf('held')
    expect(books.stock).toBe(7)
    expect((await Promise.all(keys.map((key) => order(old, key, 'held')))).toSorted()).toEqual(books.orders)
    expect(await booksOf('held')).toEqual(books)
  })

  test('exits with code 0 after SIGTERM', async () => {
    old.child.kill()
    expect(await old.ended).toMatchObject({ code: 0 })
  })

  // This test is in this file because it needs the Prisma installation from the setup above.
  test('publishes in Prisma, TypeORM, Sequelize and Knex transactions, and refuses clients outside a transaction', async () => {
    const odd = 'it\'s $1 $$ ? \\? :name "x" \n 😀'
    environment['ODD'] = odd
    await database.query('create schema orms')
    cpSync(path.join(root, 'test/docs/orm-transactions.mjs'), path.join(temporary.path, 'orms.ts'))
    await sh('npm install knex@3.3.0 sequelize@6.37.8 typeorm@1.1.4')
    const results = Object.entries(JSON.parse(await sh('npx headrace run orms.ts')) as object)
    expect(results).toHaveLength(8)
    expect(results).toEqual(
      results.map(([topic]) => [topic, { kept: [odd, 'second'], refusals: ['option-invalid'], elsewhere: 'tables-missing' }]),
    )
  })
})
