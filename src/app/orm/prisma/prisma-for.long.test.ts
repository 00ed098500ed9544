/** Runs the same Prisma code on Prisma's own adapter and inside commands, on two equal databases, and compares the results. */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest'
import { root } from '../../../../test/structure/tree.ts'
import { prismaFor } from '../../../entries/prisma.ts'
import { ormEngines, type Shop, startShop, type Untyped } from '../../../../test/support/orm/shop.ts'
import { prismaSchema, prismaTables } from '../../../../test/support/orm/prisma/blog-schema.ts'
import { generateClient, installMsMax } from '../../../../test/support/orm/prisma/generated-clients.ts'

const ownAdapters = {
  postgres: { name: 'PrismaPg', from: '@prisma/adapter-pg', configOf: (url: string) => url },
  mysql: { name: 'PrismaMariaDb', from: '@prisma/adapter-mariadb', configOf: (url: string) => url },
  sqlite: {
    name: 'PrismaLibSql',
    from: '@prisma/adapter-libsql',
    configOf: (file: string) => ({ url: `file:${file}`, intMode: 'bigint' }),
  },
}

const errorOf = (operation: Promise<unknown>): Promise<Untyped> =>
  operation.then(
    () => 'no error',
    (error: unknown) => error,
  )

for (const { engine, title, isMissing } of ormEngines) {
  describe.skipIf(isMissing)(`Prisma on ${title}`, () => {
    let folder: string
    let generated: Untyped
    let shop: Shop
    let own: Untyped
    let orm: (database: Untyped) => Untyped
    const ownAdapter = () => new generated.Adapter(ownAdapters[engine].configOf(shop.twin))
    const newClient = (adapter: unknown): Untyped => new generated.PrismaClient({ adapter })

    beforeAll(async () => {
      folder = await generateClient(prismaSchema(engine), ownAdapters[engine])
      generated = await import(join(folder, 'index.ts'))
      shop = await startShop(engine, prismaTables[engine], { [engine === 'sqlite' ? 'author.name' : 'author_name_key']: 'name-taken' })
      own = newClient(ownAdapter())
      orm = prismaFor(shop.handle, newClient)
    }, installMsMax)
    afterAll(async () => {
      await own?.$disconnect()
      await shop?.stop()
    })

    const submit = (body: (db: Untyped) => Promise<unknown>) => shop.submit((database) => body(orm(database)))
    const namesLike = async (startsWith: string): Promise<string[]> => {
      const found = await shop.inQuery<Untyped[]>((database) => orm(database).author.findMany({ where: { name: { startsWith } } }))
      return found.map(({ name }) => name).toSorted()
    }
    async function compare(body: (db: Untyped) => Promise<unknown>): Promise<Untyped> {
      const expected = await body(own)
      expect(await shop.inCommand((database) => body(orm(database)))).toStrictEqual(expected)
      return expected
    }

    const at = new Date('2026-03-29T01:30:00.123Z')
    const [meta, cover, views] = [{ list: [1, { a: null }] }, new Uint8Array([0, 255, 39]), 9_007_199_254_740_993n]
    const common = { title: `it's "ß" \\ ? $1 🎉`, state: 'live', views, score: 0.1, top: true, cover, meta, at }
    const times = { day: new Date('2026-03-29'), time: new Date('1970-01-01T23:59:58.5Z'), zoned: at }
    const lists = { tags: ['a,b', '{c}', '', 'NULL'], states: ['live'], sizes: [views], dates: [at], notes: [meta, 'x'], files: [cover] }
    const values = { sqlite: common, mysql: { ...common, ...times }, postgres: { ...common, ...times, ...lists } }[engine]

    it('writes and reads every type of value, in a nested write', async () => {
      const extra = engine === 'postgres' ? { prices: ['0.1'], uuid: '123e4567-e89b-12d3-a456-426614174000' } : {}
      const { DbNull, JsonNull } = generated.Prisma
      const create = [
        { ...values, ...extra, price: '12.5' },
        { title: 'no value', meta: DbNull, price: 3, score: 2, top: false },
        { title: 'null', meta: JsonNull },
        { title: 'text', meta: '7' },
      ]
      const [author, ...found] = await compare(async (db) => [
        await db.author.create({ data: { name: 'ann', posts: { create } }, include: { posts: { orderBy: { id: 'asc' } } } }),
        await db.post.findMany({ where: { meta: { equals: DbNull } }, select: { title: true } }),
        await db.post.findMany({ where: { meta: { equals: JsonNull } }, select: { title: true } }),
        await db.post.count({ where: { at, views, cover, top: true, price: { gt: '12.4' }, state: { in: ['live'] } } }),
      ])
      expect(author.posts[0]).toMatchObject(values)
      expect(found).toEqual([[{ title: 'no value' }], [{ title: 'null' }], 1])
    })

    const reads = async (db: Untyped) => [
      await db.post
        .findUnique({ where: { id: 1 } })
        .author()
        .posts({ select: { id: true }, orderBy: { id: 'desc' }, skip: 1, take: 2 }),
      await db.author.findMany({ include: { _count: true } }),
      await db.post.aggregate({ _count: true, _sum: { price: true, id: true }, _avg: { score: true, id: true }, _max: { at: true } }),
      await db.post.groupBy({ by: ['state'], _count: { id: true }, orderBy: { state: 'asc' } }),
      await db.post.count({ where: { id: { gt: db.post.fields.owner } } }),
      await db.$queryRaw`select id, title, price, views, score, top, cover, meta, at from post where at = ${at} or id = ${2} order by id`,
      await db.$queryRawUnsafe('select count(*) as posts, avg(score) as mean, min(score) * 20 as whole, max(title) as last from post'),
      await db.$queryRaw(generated.Prisma.sql`select name from author where id in (${generated.Prisma.join([1, 2])})`),
    ]

    it('runs the fluent API, aggregates and raw queries, in a command and in a query', async () => {
      const expected = await compare(reads)
      expect(expected[0]).toEqual([{ id: 3 }, { id: 2 }])
      expect(await shop.inQuery((database) => reads(orm(database)))).toStrictEqual(expected)
    })

    it('reports the counts of changed rows, and returns written rows', async () => {
      const upsert = { where: { name: 'di' }, create: { name: 'di' }, update: { name: 'dina' }, select: { name: true } }
      const results = await compare(async (db) => [
        await db.author.createMany({ data: [{ name: 'bob' }, { name: 'cy' }] }),
        await db.post.updateMany({ data: { state: 'live' } }),
        await db.$executeRaw`update post set title = ${'null'} where id > ${2}`,
        await db.author.deleteMany({ where: { name: { in: ['cy', 'nobody'] } } }),
        await db.author.upsert(upsert),
        await db.author.upsert(upsert),
        await db.post.update({ where: { id: 1 }, data: { views: { increment: 2n }, price: { decrement: '0.25' } } }),
        engine === 'mysql'
          ? await db.author.createMany({ data: [{ name: 'bob' }, { name: 'ed' }], skipDuplicates: true })
          : await db.author.createManyAndReturn({ data: [{ name: 'ed' }, { name: 'flo' }] }),
      ])
      expect(results.slice(0, 6)).toEqual([{ count: 2 }, { count: 4 }, 2, { count: 1 }, { name: 'di' }, { name: 'dina' }])
    })

    it("throws Prisma's own errors", async () => {
      const summaryOf = (error: Untyped) => {
        const { kind, constraint, table } = error.meta?.driverAdapterError?.cause ?? {}
        return [error.code, error instanceof generated.Prisma.PrismaClientKnownRequestError, error.meta?.modelName, kind, constraint, table]
      }
      const failing: [string, (db: Untyped) => Promise<unknown>][] = [
        ['P2002', (db) => db.author.create({ data: { name: 'ann' } })],
        ['P2003', (db) => db.post.create({ data: { owner: 99, title: '' } })],
        ['P2003', (db) => db.author.delete({ where: { name: 'ann' } })],
        ['P2025', (db) => db.author.update({ where: { id: 99 }, data: { name: '' } })],
        ['P2010', (db) => db.$executeRaw`update author set name = null`],
      ]
      // Prisma's adapters for SQLite describe a missing table differently from each other.
      if (engine !== 'sqlite') failing.push(['P2010', (db) => db.$queryRaw`select * from absent`])
      for (const [code, operation] of failing) {
        const expected = summaryOf(await errorOf(operation(own)))
        expect(expected[0]).toBe(code)
        expect(summaryOf((await submit((db) => errorOf(operation(db)))).result)).toEqual(expected)
      }
    })

    it('turns a violation into the rejection that `constraints` names, also from inside a transaction', async () => {
      const duplicate = (db: Untyped) => db.author.create({ data: { name: 'ann' } })
      expect(await submit(duplicate)).toMatchObject({ status: 'rejected', code: 'name-taken' })
      expect(await submit((db) => db.$transaction(duplicate))).toMatchObject({ status: 'rejected', code: 'name-taken' })
    })

    it("leaves nothing of a rejected command, and throws Headrace's refusals unchanged", async () => {
      await submit((db) => db.author.create({ data: { name: 'gone' } }).then(() => 'reject'))
      expect(await namesLike('gone')).toEqual([])
      const { result } = await submit((db) => errorOf(db.$executeRaw`commit`))
      expect(result).toMatchObject({ name: 'HeadraceError', code: 'statement-refused' })
    })

    it('makes $transaction a savepoint, with a function or an array', async () => {
      await compare(async (db) => {
        const create = (client: Untyped, name: string) => client.author.create({ data: { name }, select: { name: true } })
        const undone = async (inner: Untyped) => [await create(inner, 'tx undone'), await create(inner, 'ann')]
        const nested = async (inner: Untyped) => [await create(inner, 'tx outer'), (await errorOf(inner.$transaction(undone))).code]
        return [
          await db.$transaction([create(db, 'tx first'), db.author.count({ where: { name: 'tx first' } })]),
          (await errorOf(db.$transaction([create(db, 'tx undone'), create(db, 'ann')]))).code,
          await db.$transaction(nested, { timeout: 60_000, maxWait: 60_000 }),
        ]
      })
      expect(await namesLike('tx')).toEqual(['tx first', 'tx outer'])
      const isolated = await submit((db) => db.$transaction([], { isolationLevel: 'Serializable' }))
      expect(isolated.message).toContain("The option 'isolationLevel'")
      const foreign = await submit((db) => db.$transaction([own.author.count()]))
      expect(foreign.message).toContain('operations of the same client')
    })

    it('undoes the operations that still run when a transaction fails, and refuses later operations', async () => {
      const { status, result } = await submit(async (db) => {
        let ended: Untyped
        const failing = db.$transaction((inner: Untyped) => {
          ended = inner
          const data = { posts: { connectOrCreate: [91, 92, 93, 94].map((id) => ({ where: { id }, create: { title: 'late' } })) } }
          return Promise.all([inner.author.update({ where: { name: 'ann' }, data }), inner.author.findUniqueOrThrow({ where: { id: 99 } })])
        })
        return [(await errorOf(failing)).code, (await errorOf(ended.author.count())).message]
      })
      expect({ status, result }).toEqual({ status: 'committed', result: ['P2025', expect.stringContaining('that has ended')] })
      expect(await shop.inQuery((database) => orm(database).post.count({ where: { title: 'late' } }))).toBe(0)
    })

    it('never commits half of a nested write', async () => {
      const half = (db: Untyped) => db.author.create({ data: { name: 'half', posts: { connect: { id: 99 } } } })
      const refused = { status: 'failed', message: expect.stringContaining('run the operation in $transaction()') }
      expect(await submit((db) => errorOf(half(db)))).toMatchObject(refused)
      expect(await submit((db) => db.$transaction((inner: Untyped) => errorOf(half(inner))))).toMatchObject(refused)
      expect(await submit((db) => errorOf(half(db)).then(() => 'reject'))).toMatchObject({ status: 'rejected' })
      expect(await submit((db) => errorOf(db.$transaction(half)))).toMatchObject({ status: 'committed' })
      const unchanged = await submit((db) => errorOf(db.author.delete({ where: { id: 99 } })))
      expect(unchanged).toMatchObject({ status: 'committed', result: { code: 'P2025' } })
      expect(await namesLike('half')).toEqual([])
    })

    it('runs an operation once, and only if it is awaited', async () => {
      await submit(async (db) => {
        db.author.create({ data: { name: 'lazy never' } })
        const once = db.author.create({ data: { name: 'lazy once' } })
        return [await once, await once, await db.$disconnect()]
      })
      expect(await namesLike('lazy')).toEqual(['lazy once'])
    })

    it('binds extensions, which see only the operations of the app', async () => {
      const seen: string[] = []
      const extend = (client: Untyped) =>
        client
          .$extends({
            query: {
              $allOperations({ operation, args, query }: Untyped) {
                seen.push(operation)
                return query(args)
              },
            },
          })
          .$extends({
            result: { author: { loud: { needs: { name: true }, compute: ({ name }: Untyped) => name.toUpperCase() } } },
            model: {
              author: {
                label: () => 'authors',
                register(name: string) {
                  return generated.Prisma.getExtensionContext(this).create({ data: { name } })
                },
                countPosts() {
                  return generated.Prisma.getExtensionContext(this).$parent.post.count()
                },
                countUnbound: () => client.author.count(),
              },
            },
          })
      const extended = prismaFor<Untyped>(shop.handle, (adapter) => extend(newClient(adapter)))
      const use = async ({ author }: Untyped, name: string) => [
        author.label(),
        (await author.register(name)).loud,
        await author.countPosts(),
      ]
      expect(await shop.inCommand((database) => use(extended(database), 'gus'))).toEqual(['authors', 'GUS', 4])
      expect(seen).toEqual(['create', 'count'])
      expect(await shop.inCommand((database) => use(extend(orm(database)), 'hal'))).toEqual(['authors', 'HAL', 4])
      const unbound = await shop.submit((database) => extended(database).author.countUnbound())
      expect(unbound.message).toContain('belongs to no handler or query')
    })

    it('sends the statements of concurrent callers to their own databases', async () => {
      const sent = await Promise.all(
        [1, 2, 3, 4, 1, 2, 3, 4].map((id) =>
          shop.inQuery(async (database) => {
            const params: unknown[] = []
            const run = (query: Untyped) => {
              params.push(Number(query.params[0]))
              return database.run(query)
            }
            const post = await orm({ run }).post.findUnique({ where: { id } })
            return [post.id, ...params]
          }),
        ),
      )
      expect(sent).toEqual([1, 2, 3, 4, 1, 2, 3, 4].map((id) => [id, id]))
    })

    if (engine === 'sqlite') {
      it('writes dates in the format of the option timestampFormat', async () => {
        const epoch = prismaFor<Untyped>(shop.handle, newClient, { timestampFormat: 'unixepoch-ms' })
        const results = await shop.inCommand(async (database) => [
          await epoch(database).post.update({ where: { id: 2 }, data: { at }, select: { at: true } }),
          await database.sql`select at from post where id = 2`,
        ])
        expect(results).toEqual([{ at }, [{ at: at.getTime() }]])
      })

      it('refuses a wrong set-up by name', async () => {
        const messageOf = async (create: () => Untyped) =>
          (await shop.submit(async (database) => prismaFor<Untyped>(shop.handle, create)(database).author.count())).message
        expect(() => prismaFor(shop.handle, own)).toThrow('must be a function')
        expect(() => prismaFor(shop.handle, newClient, { schema: 'blog' })).toThrow("'schema'")
        expect(() => prismaFor(shop.handle, newClient, { timestampFormat: 'iso' as never })).toThrow("'iso8601' or 'unixepoch-ms'")
        expect(await messageOf(() => own)).toContain('must use the adapter that its function receives')
        expect(await messageOf(() => Object.assign(newClient(ownAdapter()), { _clientVersion: '6.19.0' }))).toContain('needs Prisma 7,')
      })
    }

    if (engine === 'postgres') {
      it('uses the tables of the option schema', async () => {
        const elsewhere = prismaFor<Untyped>(shop.handle, newClient, { schema: 'blog' })
        expect((await shop.submit((database) => elsewhere(database).author.count())).message).toContain('blog.author')
      })

      it('has the types of the generated client and its extensions', { timeout: 60_000 }, () => {
        const project = mkdtempSync(join(folder, 'types-'))
        onTestFinished(() => rmSync(project, { recursive: true }))
        const paths = { 'headrace': [join(root, 'dist/types/entries/index.d.ts')], 'headrace/*': [join(root, 'dist/types/entries/*.d.ts')] }
        const compilerOptions = {
          strict: true,
          module: 'nodenext',
          noEmit: true,
          allowImportingTsExtensions: true,
          skipLibCheck: true,
          paths,
        }
        writeFileSync(join(project, 'tsconfig.json'), JSON.stringify({ compilerOptions }))
        writeFileSync(join(project, 'app.ts'), typedApp)
        const { stdout, status } = spawnSync(join(root, 'node_modules/typescript-7/bin/tsc'), ['-p', project], { encoding: 'utf8' })
        expect({ stdout, status }).toEqual({ stdout: '', status: 0 })
      })
    }
  })
}

const typedApp = `
  import { postgres } from 'headrace/postgres'
  import { prismaFor } from 'headrace/prisma'
  import { PrismaClient } from '../client/client.ts'

  const shop = postgres('shop', { url: '' })
  const plain = prismaFor(shop, (adapter) => new PrismaClient({ adapter }))
  const orm = prismaFor(shop, (adapter) =>
    new PrismaClient({ adapter }).$extends({ result: { author: { size: { needs: { name: true }, compute: ({ name }) => name.length } } } }),
  )
  declare const database: Parameters<typeof orm>[0]
  export const client: PrismaClient = plain(database)
  const author = await orm(database).$transaction((inner) => inner.author.create({ data: { name: '' }, include: { posts: true } }))
  export const typed: [number, bigint | null | undefined] = [author.size, author.posts[0]?.views]
  // @ts-expect-error The name is a string.
  await orm(database).author.create({ data: { name: 1 } })
`
