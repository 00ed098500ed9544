/** An app on PostgreSQL loads neither the SQLite package nor its native addon, which only that package loads. */
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { get, headrace, main, post, social, startNode } from '../cli/headrace.ts'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

/** Returns a function that reports, for each process that ran with `environment`, whether the process loaded SQLite. */
function watchModules(): { readonly environment: Record<string, string>; loadedSqlite(): boolean[] } {
  const lists = temporaryFolder()
  return {
    environment: { NODE_OPTIONS: `--import ${new URL('list-modules.mjs', import.meta.url)}`, MODULE_LISTS: lists },
    loadedSqlite: () => readdirSync(lists).map((name) => readFileSync(join(lists, name), 'utf8').includes('/@photostructure/sqlite/')),
  }
}

async function postgresProject(): Promise<{ readonly cwd: string; readonly url: string }> {
  const [cwd, url] = [temporaryFolder(), await newDatabase('postgres')]
  writeFileSync(
    join(cwd, 'app.ts'),
    `import { accept, command, defineApp, query } from 'headrace'
    import { postgres } from 'headrace/postgres'
    import { z } from ${JSON.stringify(join(root, 'node_modules/zod/index.js'))}
    const shop = postgres('shop', { url: ${JSON.stringify(url)} })
    export const ping = command('shop.ping', { input: z.object({}), key: () => 'all', databases: { shop }, run: () => accept() })
    const one = query('shop.one', { input: z.object({}), databases: { shop }, load: async () => 1 })
    const identify = { headers: ['authorization'], check: () => ({ tenant: 'all' }) }
    export default defineApp({ name: 'shop', commands: [ping], queries: [one], identify })`,
  )
  return { cwd, url }
}

test('no process of a node on PostgreSQL loads SQLite, and neither do the commands that operate the node', async () => {
  const { cwd, url } = await postgresProject()
  const { environment, loadedSqlite } = watchModules()
  const succeeds = async (...args: string[]): Promise<void> =>
    expect(await headrace(args, { cwd, environment }), args.join(' ')).toMatchObject({ code: 0 })
  await succeeds('migrate', 'app.ts')
  const node = await startNode('app.ts', join(cwd, 'data'), [], { cwd, environment })
  try {
    expect((await post(node.url, 'shop.ping', 'a', {}, { authorization: 'ann' })).body).toMatchObject({ status: 'committed' })
    expect((await get(`${node.url}/queries/shop.one`)).status).toBe(200)
    await succeeds('dlq', 'ls', '--url', node.url)
    await succeeds('nodes', '--url', node.url)
    await headrace(['doctor', '--url', node.url], { cwd, environment })
  } finally {
    await node.stop()
  }
  await succeeds('tx', 'ls', 'app.ts')
  await headrace(['queue', 'ls', '--url', url], { cwd, environment })
  expect(loadedSqlite()).toEqual(new Array(10).fill(false))
})

test('an app on PostgreSQL does not load SQLite in your own process', async () => {
  const { cwd } = await postgresProject()
  await headrace(['migrate', 'app.ts'], { cwd })
  const { environment, loadedSqlite } = watchModules()
  writeFileSync(
    join(cwd, 'main.ts'),
    `import app, { ping } from './app.ts'
    await app.start()
    console.log((await app.submit(ping, {}, { id: 'a' })).status)
    await app.stop()`,
  )
  const output = execFileSync(process.execPath, [main, 'run', 'main.ts'], {
    cwd,
    env: { ...process.env, ...environment },
    encoding: 'utf8',
  })
  expect(output).toBe('committed\n')
  expect(loadedSqlite()).toEqual([false])
})

test('a node on SQLite does load SQLite, so the list of modules can show it', async () => {
  const { environment, loadedSqlite } = watchModules()
  await (await startNode(social, temporaryFolder(), [], { environment })).stop()
  expect(loadedSqlite()).toContain(true)
})
