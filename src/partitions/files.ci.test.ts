/** Runs an app with partitions on SQLite files, which shows everything that does not depend on several nodes. */
import { cpSync, existsSync, readdirSync, renameSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { codeOf, errorOf, rowsOf, temporaryFolder } from '../../test/support/apps.ts'
import { partitionOfValue } from '../app/routing.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { accept, command, defineApp, followUp, query } from '../entries/index.ts'
import { forward } from '../link/forward.ts'
import { accountIn, bank, start } from '../../test/support/partitions/bank.ts'

const [first, second] = [accountIn(0, 2), accountIn(1, 2)]
const twoFiles = (dataDir = temporaryFolder(), options = {}) => bank(null, { dataDir, partitions: 2, ...options })

describe('a command', () => {
  it('writes only the file of its partition, and gets a position that names the partition', async () => {
    const dataDir = temporaryFolder()
    const { app, deposit } = await start(twoFiles(dataDir))
    const accounts = Array.from({ length: 20 }, (_, n) => `a${n}`)
    const outcomes = await Promise.all(accounts.map((account) => app.submit(deposit, { account, amount: 1 })))
    expect(outcomes.map(({ position }) => position % 2)).toEqual(accounts.map((account) => partitionOfValue(account, 2)))
    expect(new Set(outcomes.map(({ position }) => position)).size).toBe(20)
    for (const index of [0, 1]) {
      const rows = rowsOf<{ id: string }>(join(dataDir, `partition-${index}`, 'bank.sqlite'), 'select id from account')
      expect(rows.map(({ id }) => id).sort()).toEqual(accounts.filter((account) => partitionOfValue(account, 2) === index).sort())
    }
  })

  it('is refused if its routing value or its key depends on the schema, because a resend could reach another partition', async () => {
    let runs = 0
    const input = z.object({
      shop: z
        .string()
        .toLowerCase()
        .default(() => `shop-${runs}`),
      item: z.string().optional(),
    })
    const buy = command('buy', { input, key: ({ shop, item }) => item ?? `${shop}/cart`, run: () => accept(++runs) })
    const { app } = await start({
      app: defineApp({ name: 'shop', commands: [buy], partitions: 2, partitionBy: 'shop', dataDir: temporaryFolder() }),
    })
    expect(await errorOf(app.submit(buy, {}))).toMatchObject({ code: 'input-invalid', details: { issues: [{ path: 'shop' }] } })
    expect((await errorOf(app.submit(buy, { shop: 'North' }))).message).toContain('send it in its final form')
    expect(await codeOf(app.submit(buy, { shop: 'north', item: 'north-pole' }))).toBe('key-invalid')
    expect(await app.submit(buy, { shop: 'north' })).toMatchObject({ result: 1 })
  })

  it('with the same id in another partition is another command, and its follow-ups get other ids', async () => {
    const seen: string[] = []
    const input = z.object({ shop: z.string() })
    const note = command('note', { input, key: ({ shop }) => shop, internal: true, run: ({ id }) => accept(seen.push(id)) })
    const buy = command('buy', {
      input,
      key: ({ shop }) => shop,
      run: ({ input }) => accept(input.shop, { send: [followUp(note, input)] }),
    })
    const { app } = await start({
      app: defineApp({ name: 'shop', commands: [buy, note], partitions: 2, partitionBy: 'shop', dataDir: temporaryFolder() }),
    })
    for (const shop of [first, second]) await app.submit(buy, { shop }, { id: 'same' })
    await expect.poll(() => new Set(seen).size).toBe(2)
    const address = { command: 'buy', tenant: 'default', id: 'same' }
    for (const shop of [first, second]) {
      expect(await app.link.outcome({ ...address, routingValue: shop })).toMatchObject({ body: expect.stringContaining(`"${shop}"`) })
      expect(await (await app.enqueue(buy, { shop }, { id: 'same' })).outcome()).toMatchObject({ result: shop })
    }
    expect(await app.link.outcome(address)).toMatchObject({ state: 'done' })
    expect(await app.link.outcome({ ...address, id: 'never' })).toEqual({ state: 'unknown' })
  })

  it('that is routed by tenant may have any key, and a schedule fires in one partition only', async () => {
    const ticks: number[] = []
    const write = command('write', { input: z.object({}), key: () => 'any', run: () => accept() })
    const tick = command('tick', {
      input: z.object({}),
      key: () => 'any',
      internal: true,
      run: ({ dueAt }) => accept(ticks.push(dueAt as number)),
    })
    const schedules = { tick: { cron: '* * * * * *', command: tick, input: {} } }
    const options = { partitions: 2, partitionBy: 'tenant', schedules, dataDir: temporaryFolder() }
    const { app } = await start({ app: defineApp({ name: 'shop', commands: [write, tick], ...options }) })
    for (const [index, tenant] of [first, second].entries()) expect((await app.submit(write, {}, { tenant })).position % 2).toBe(index)
    await expect.poll(() => ticks.length).toBeGreaterThan(0)
    await app.stop()
    expect(new Set(ticks).size).toBe(ticks.length)
  })
})

describe('a follow-up for another partition', () => {
  it('is applied there once and in order, over several pages, and leaves no row behind', async () => {
    const received: number[] = []
    const note = command('note', {
      input: z.object({ shop: z.string(), n: z.number() }),
      key: ({ shop }) => shop,
      internal: true,
      run: ({ input }) => accept(received.push(input.n)),
    })
    const numbers = Array.from({ length: 1_500 }, (_, n) => n)
    const send = numbers.map((n) => followUp(note, { shop: second, n }))
    const spread = command('spread', { input: z.object({ shop: z.string() }), key: ({ shop }) => shop, run: () => accept(null, { send }) })
    const dataDir = temporaryFolder()
    const { app } = await start({ app: defineApp({ name: 'shop', commands: [spread, note], partitions: 2, partitionBy: 'shop', dataDir }) })
    await app.submit(spread, { shop: first })
    const stored = () =>
      [0, 1].flatMap((index) => rowsOf(join(dataDir, `partition-${index}`, 'home.sqlite'), 'select 1 from headrace_follow_up'))
    await expect.poll(stored).toEqual([])
    expect(received).toEqual(numbers)
  })

  it('waits there for its time, and must not have a name', async () => {
    const dataDir = temporaryFolder()
    const { app, transfer } = await start(twoFiles(dataDir, { retryBaseMs: 1, retryMaxMs: 1 }))
    const dueIn = (index: number) =>
      rowsOf<{ due: number }>(join(dataDir, `partition-${index}`, 'bank.sqlite'), 'select due from headrace_follow_up')
    const before = Date.now()
    await app.submit(transfer, { account: first, to: second, amount: 1, afterMs: 3_600_000 })
    await expect.poll(() => dueIn(0)).toEqual([])
    expect(dueIn(1)[0]?.due).toBeGreaterThanOrEqual(before + 3_600_000)
    expect(await app.submit(transfer, { account: first, to: second, amount: 1, name: 'n' })).toMatchObject({ code: 'follow-up-invalid' })
    expect(await app.submit(transfer, { account: first, to: first, amount: 1, name: 'n' })).toMatchObject({ status: 'committed' })
  })

  it('is stored once if its page arrives again, however late', async () => {
    const dataDir = temporaryFolder()
    const row = {
      lane: '>1',
      due: 0,
      command: 'deposit',
      tenant: 'default',
      caller: '',
      cause: { schedule: 's' },
      dueAt: 0,
      links: 0,
      term: 1,
    }
    const pageOf = (...numbers: number[]) => ({
      generation: 1,
      from: 0,
      to: 1,
      rows: numbers.map((number) => ({ ...row, number, id: `${number}`, input: JSON.stringify({ account: second, amount: number }) })),
    })
    for (const pages of [
      [pageOf(2, 4), pageOf(2, 4)],
      [pageOf(4, 8), pageOf(2), pageOf(16)],
    ]) {
      const { app } = await start(twoFiles(dataDir))
      for (const page of pages) await app.link.operations.deliver(page)
      await app.stop()
    }
    const { app, balance } = await start(twoFiles(dataDir))
    await expect.poll(() => rowsOf(join(dataDir, 'partition-1', 'bank.sqlite'), 'select 1 from headrace_follow_up')).toEqual([])
    expect(await app.query(balance, { account: second })).toBe(30)
  })

  it('still arrives after its sender was restored from an older copy, and uses its numbers again', async () => {
    const [dataDir, copy] = [temporaryFolder(), temporaryFolder()]
    const send = async (count: number, total: number): Promise<void> => {
      const { app, transfer, balance } = await start(twoFiles(dataDir))
      for (let n = 0; n < count; n++) await app.submit(transfer, { account: first, to: second, amount: 1 })
      await expect.poll(() => app.query(balance, { account: second }), { timeout: 10_000 }).toBe(total)
      await app.stop()
    }
    await send(1, 1)
    cpSync(join(dataDir, 'partition-0'), copy, { recursive: true })
    await send(3, 4)
    rmSync(join(dataDir, 'partition-0'), { recursive: true })
    cpSync(copy, join(dataDir, 'partition-0'), { recursive: true })
    await send(1, 5)
  })
})

it("a cached query may call another partition's query only if its result expires", async () => {
  const input = z.object({ shop: z.string(), of: z.string().default('') })
  const name = query('name', { input, load: ({ shop }) => shop })
  const load = async ({ of }: { of: string }): Promise<string> => {
    await Promise.resolve()
    return app.query(name, { shop: of })
  }
  const key = ({ shop, of }: z.output<typeof input>) => `${shop}/${of}`
  const cached = query('cached', { input, key, load })
  const expiring = query('expiring', { input, key, ttlMs: 60_000, load })
  const uncached = query('uncached', { input, load })
  const indirect = [uncached, expiring].map((inner) =>
    query(`via.${inner.name}`, { input, key, load: (each): Promise<unknown> => app.query(inner, each) }),
  )
  const watching = query('watching', { input, key, load: async (each): Promise<unknown> => app.watch(expiring, each).next() })
  const inSchema = query('in.schema', { input: input.transform(load), key: () => 'fixed', load: (value) => value })
  const queries = [inSchema, name, cached, expiring, uncached, ...indirect, watching]
  const options = { partitions: 2, partitionBy: 'shop', dataDir: temporaryFolder() }
  const { app } = await start({ app: defineApp({ name: 'shop', commands: [], queries, ...options }) })
  const across = { shop: first, of: second }
  // The calls overlap, so that each must be told from the refused one.
  const [refusal, ...results] = await Promise.all([
    errorOf(app.query(cached, across)),
    app.query(cached, { shop: first, of: first }),
    app.query(expiring, across),
    app.query(uncached, across),
  ])
  expect(refusal.message).toContain("Query 'cached' has a key, and calls query 'name' of another partition")
  expect(results).toEqual([first, second, second])
  expect((await errorOf(app.query(inSchema, across))).message).toContain("Query 'in.schema' has a key")
  for (const outer of indirect) {
    expect((await errorOf(app.query(outer, across))).message).toContain(`Query '${outer.name}' has a key, and calls query 'name'`)
    expect(await app.query(outer, { shop: first, of: first })).toBe(first)
  }
  expect((await errorOf(app.query(watching, across))).message).toContain("Query 'watching' has a key, and watches")
})

it('a start that does not fit the files is refused with the remedy, and creates nothing', async () => {
  const [dataDir, plain] = [temporaryFolder(), temporaryFolder()]
  for (const fixture of [twoFiles(dataDir), twoFiles(plain, { partitions: 1 })]) await (await start(fixture)).app.stop()
  const files = readdirSync(dataDir).sort()
  const refusal = async (options: object, folder = dataDir): Promise<string> =>
    (await errorOf(twoFiles(folder, options).app.start())).message
  expect(await refusal({ partitions: 3 })).toContain('Set partitions: 2, or use a new data directory')
  expect(await refusal({ partitions: undefined })).toContain('Set partitions: 2')
  expect(await refusal({ partitionBy: 'tenant' })).toContain('Restore partitionBy, or give the command a new name')
  expect(await refusal({}, plain)).toContain('Set partitions: 1')
  expect([readdirSync(dataDir).sort(), existsSync(join(plain, 'partition-0'))]).toEqual([files, false])

  const [zero, one, away] = ['partition-0', 'partition-1', 'away'].map((name) => join(dataDir, name)) as [string, string, string]
  renameSync(zero, away)
  expect(await refusal({})).toContain('partition-0 is missing')
  renameSync(one, zero)
  renameSync(away, one)
  expect(await refusal({})).toMatch(/holds partition \d of 2. Put it back/)
})

it('the number of partitions is stored next to the files, also if they are not in the data directory', async () => {
  const shop = sqlite('shop', { file: join(temporaryFolder(), 'shop.sqlite') })
  const write = command('write', { input: z.object({}), key: () => 'k', databases: { shop }, run: () => accept() })
  const appWith = (partitions: number) =>
    defineApp({ name: 'shop', commands: [write], partitions, partitionBy: 'tenant', dataDir: temporaryFolder() })
  await (await start({ app: appWith(2) })).app.stop()
  for (const partitions of [1, 3]) expect(await codeOf(start({ app: appWith(partitions) }))).toBe('partitions-differ')
})

it("an edge's requests for new routes leave nothing behind in the agent", async () => {
  const { app } = await start(twoFiles())
  const { operations } = forward(() => app.link)
  const version = (await operations.routes('', false))?.version ?? ''
  setFlagsFromString('--expose-gc')
  const heapAfterRequests = async (): Promise<number> => {
    await Promise.all(Array.from({ length: 10_000 }, () => operations.routes(version, false)))
    await new Promise(setImmediate)
    runInNewContext('gc')()
    return process.memoryUsage().heapUsed
  }
  const before = await heapAfterRequests()
  expect((await heapAfterRequests()) - before).toBeLessThan(4_000_000)
})
