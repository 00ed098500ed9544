/** An app that a bundler has turned into one file either works, or says which package must stay external. */
import { spawnSync } from 'node:child_process'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { build } from 'rolldown'
import { describe, expect, test } from 'vitest'
import { headrace, onlyDocument, post, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

const appOn = (engine: 'postgres' | 'sqlite', options: object): string => `
  import { accept, command, defineApp, table } from 'headrace'
  import { ${engine} } from 'headrace/${engine}'
  import { z } from 'zod'
  const shop = ${engine}('shop', { ...${JSON.stringify(options)}, schema: 'create table if not exists item (id text primary key not null)' })
  const add = command('item.add', {
    input: z.object({ id: z.string() }),
    key: ({ id }) => id,
    tables: { items: table(shop, 'item').key('id') },
    run({ input, tables }) {
      tables.items.insert(input)
      return accept()
    },
  })
  const app = defineApp({ name: 'shop', commands: [add] })`

const serveOnce = (app: string): string => `
  import Fastify from 'fastify'
  import { headrace } from 'headrace/server'
  async function main() {
    const app = ${app}
    await app.start?.()
    const server = Fastify()
    await server.register(headrace, { app })
    const response = await server.inject({ method: 'POST', url: '/commands/item.add', headers: { 'idempotency-key': 'a' }, body: { id: 'pen' } })
    console.log(response.json().status)
    await server.close()
    await app.stop?.()
  }
  main().catch((error) => console.log(error.message))`

describe.each([
  ['esm', 'bundle.mjs'],
  ['cjs', 'bundle.cjs'],
] as const)('a bundle in the format %s', (format, name) => {
  /** Bundles a program into a new folder, in which only the external packages are installed. */
  async function bundle(
    program: string,
    external: readonly 'headrace'[] = [],
    drizzle = 'drizzle-orm',
  ): Promise<{ folder: string; file: string }> {
    const [project, folder] = [temporaryFolder(), temporaryFolder()]
    for (const each of [project, folder]) mkdirSync(join(each, 'node_modules'))
    for (const each of ['fastify', 'zod']) symlinkSync(join(root, 'node_modules', each), join(project, 'node_modules', each))
    symlinkSync(root, join(external.includes('headrace') ? folder : project, 'node_modules/headrace'))
    writeFileSync(join(project, 'main.mjs'), program)
    const file = join(folder, name)
    await build({
      input: join(project, 'main.mjs'),
      platform: 'node',
      logLevel: 'silent',
      tsconfig: false,
      resolve: { alias: { 'drizzle-orm': drizzle }, modules: ['node_modules', join(root, 'node_modules')] },
      external: (id) => external.some((each) => id.split('/')[0] === each),
      output: { file, format, codeSplitting: false, exports: 'named' },
    })
    return { folder, file }
  }

  async function outputOf(program: string, external: readonly 'headrace'[] = [], drizzle?: string): Promise<string> {
    const { folder, file } = await bundle(program, external, drizzle)
    const { stdout, stderr } = spawnSync(process.execPath, [file], { cwd: folder, encoding: 'utf8', timeout: 60_000 })
    return stdout + stderr
  }

  test('serves an app on PostgreSQL in its own process, with no package installed', async () => {
    const app = appOn('postgres', { url: await newDatabase('postgres') })
    const definitions = await bundle(`${app}\nexport default app`, ['headrace'])
    expect(await headrace(['migrate', definitions.file])).toMatchObject({ code: 0 })
    expect(await outputOf(`${app}\nconst defined = app\n${serveOnce('defined')}`)).toBe('committed\n')
  })

  test('serves an app on SQLite in its own process, whether or not headrace is external', async () => {
    const program = `${appOn('sqlite', {})}\nconst defined = app\n${serveOnce('defined')}`
    expect(await outputOf(program)).toBe('committed\n')
    expect(await outputOf(program, ['headrace'])).toBe('committed\n')
  })

  test('contains Drizzle 0.45, and says that Drizzle 1.0 needs its codecs', async () => {
    const select = (codecs = '') => `
      import { integer, pgTable } from 'drizzle-orm/pg-core'
      import { drizzleFor } from 'headrace/drizzle'
      import { postgres } from 'headrace/postgres'
      ${codecs && `import { ${codecs} as codecs } from 'drizzle-orm/node-postgres/codecs'`}
      const item = pgTable('item', { id: integer() })
      const orm = drizzleFor(postgres('shop', { url: 'postgres://unused/shop' }), { schema: { item }, ${codecs && 'codecs'} })
      console.log(orm({ run() {} }).select().from(item).toSQL().sql)`
    expect(await outputOf(select())).toBe('select "id" from "item"\n')
    expect(await outputOf(select(), [], 'drizzle-orm-1')).toContain("Could not load 'drizzle-orm/node-postgres/codecs'")
    expect(await outputOf(select('nodePgCodecs'), [], 'drizzle-orm-1')).toBe('select "id" from "item"\n')
  })

  test("says that the plugin needs headrace to be external to load an app's file", async () => {
    expect(await outputOf(serveOnce("'./app.ts'"))).toMatch(/^Headrace is bundled .* Keep the package 'headrace' external/)
  })

  test('is refused by headrace start if it contains Headrace, and is served otherwise', async () => {
    const program = `${appOn('sqlite', {})}\nexport default app`
    const whole = await bundle(program)
    expect(onlyDocument(await headrace(['start', whole.file, '--json', '--data', temporaryFolder()]))).toMatchObject({
      error: { code: 'app-invalid', message: expect.stringContaining("Keep the package 'headrace' external") as string },
    })
    const node = await startNode((await bundle(program, ['headrace'])).file, temporaryFolder())
    const response = await post(node.url, 'item.add', 'a', { id: 'pen' })
    await node.stop()
    expect(response.body).toMatchObject({ status: 'committed' })
  })
})
