/**
 * Tests commands that are delayed for reasons outside their control: rows that other programs have locked, and a
 * database server that stops responding.
 */
import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, codeOf, collectEvents, nextEvent, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { sqlite } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { TcpProxy } from '../../../test/support/tcp-proxy.ts'

const missing = serverMissing('postgres')
const schema = 'create table if not exists account (name text primary key, balance bigint not null)'
const input = z.object({ name: z.string() })
const retries = 1

/** Starts an app whose commands increment counters in PostgreSQL. PostgreSQL is home, unless `withFile` adds a SQLite file to the app. */
async function counting(withFile: boolean) {
  const url = await newDatabase('postgres')
  const bank = postgres('bank', { url, schema })
  const participant = await bank.connect()
  await participant.migrate()
  afterTest(() => participant.close())
  const common = { input, key: ({ name }: { name: string }) => name, databases: { bank }, retries }
  const run = command('add.run', {
    ...common,
    run: async ({ input: { name }, databases }) => {
      await databases.bank.upsertMany('account', 'name', [{ name, balance: 1 }], { add: ['balance'] })
      return accept()
    },
  })
  const batch = command('add.batch', {
    ...common,
    load: async (submitted, databases) =>
      databases.bank.selectIn('account', 'name', [...new Set(submitted.map(({ input: { name } }) => name))]),
    decide: () => accept(),
    save: async (_rows, accepted, databases) => {
      const rows = accepted.map(({ input: { name } }) => ({ name, balance: 1 }))
      await databases.bank.upsertMany('account', 'name', rows, { add: ['balance'] })
    },
  })
  const file = sqlite('file', { schema: 'create table if not exists unused (id text primary key not null)' })
  const touch = command('touch', { input, key: ({ name }) => name, databases: { file }, run: () => accept() })
  const app = await startForTest(
    defineApp({ name: 'bank', commands: withFile ? [run, batch, touch] : [run, batch], dataDir: temporaryFolder(), retryMaxMs: 100 }),
  )
  const admin = new pg.Pool({ connectionString: url })
  afterTest(() => admin.end())
  return { app, run, batch, admin }
}

describe.skipIf(missing !== null)(
  `a row that another program has locked${missing === null ? '' : ` (${missing})`}`,
  { timeout: 60_000 },
  () => {
    for (const home of ['PostgreSQL', 'a file'] as const) {
      for (const form of ['run', 'batch'] as const) {
        it(`delays only its own key until it is unlocked, and causes no dead letter (${form}, home is ${home})`, async () => {
          const { app, admin, ...forms } = await counting(home === 'a file')
          const add = forms[form]
          await app.submit(add, { name: 'held' })
          const other = await admin.connect()
          afterTest(() => other.release(true))
          await other.query(`begin; update account set balance = balance where name = 'held'`)

          const held = [1, 2, 3].map(() => app.submit(add, { name: 'held' }))
          const free = Array.from({ length: 20 }, (_, place) => app.submit(add, { name: `free-${place % 7}` }))
          expect(new Set((await Promise.all(free)).map(({ status }) => status))).toEqual(new Set(['committed']))
          // Wait for more batches than the command has attempts.
          for (let batches = 0; batches < 2 * (retries + 1); batches++) await nextEvent('headrace:batch')
          expect(await app.deadLetters.list()).toEqual([])

          await other.query('commit')
          const outcomes = await Promise.all(held)
          expect(outcomes.map(({ status }) => status)).toEqual(['committed', 'committed', 'committed'])
          expect((await admin.query(`select balance::int from account where name = 'held'`)).rows).toEqual([{ balance: 4 }])
        })
      }
    }
  },
)

it.skipIf(missing !== null)(
  `a command loses no attempt if its server stalls for longer than the handler timeout${skipSuffix(missing)}`,
  { timeout: 60_000 },
  async () => {
    const url = new URL(await newDatabase('postgres'))
    const direct = await postgres('bank', { url: url.href, schema }).connect()
    await direct.migrate()
    await direct.close()
    const proxy = await TcpProxy.to(Number(url.port))
    afterTest(() => proxy.close())
    url.port = String(proxy.port)
    let attempts = 0
    const add = command('add', {
      input,
      key: ({ name }) => name,
      databases: { bank: postgres('bank', { url: url.href, schema }) },
      retries: 0,
      timeoutMs: 1_000,
      async run({ input: { name }, databases }) {
        attempts += 1
        if (attempts === 1) proxy.hold('up')
        await databases.bank.insertMany('account', [{ name, balance: 1 }])
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'bank', commands: [add], dataDir: temporaryFolder() }))
    const repeated = nextEvent('headrace:retry')
    const outcome = app.submit(add, { name: 'a' })
    expect(await repeated).toMatchObject({ way: 'whole' })
    proxy.heal()
    expect(await outcome).toMatchObject({ status: 'committed' })
  },
)

const outlasting = `a statement that outlasts a stop ends with it, and no app has failed${skipSuffix(missing)}`
it.skipIf(missing !== null)(outlasting, { timeout: 60_000 }, async () => {
  const bank = postgres('bank', { url: await newDatabase('postgres'), schema })
  const participant = await bank.connect()
  await participant.migrate()
  await participant.close()
  const begun = Promise.withResolvers<void>()
  const wait = command('wait', {
    input,
    key: ({ name }) => name,
    databases: { bank },
    timeoutMs: 60_000,
    retries: 0,
    async run({ databases }) {
      begun.resolve()
      await databases.bank.sql`select pg_sleep(60)`
      return accept()
    },
  })
  const app = await startForTest(defineApp({ name: 'bank', commands: [wait], dataDir: temporaryFolder(), stopTimeoutMs: 50 }))
  const notices = collectEvents('headrace:notice')
  const result = codeOf(app.submit(wait, { name: 'a' }))
  await begun.promise
  await app.stop()
  expect(await result).toBe('stopping')
  expect(notices).toMatchObject([{ level: 'warn', message: expect.stringContaining('A batch did not finish within stopTimeoutMs') }])
})
