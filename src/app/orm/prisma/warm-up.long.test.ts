/** Every process that runs handlers or queries loads Prisma's query compiler before its first one. */
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { beforeAll, expect, it, onTestFinished } from 'vitest'
import { get, post, startNode } from '../../../../test/cli/headrace.ts'
import { temporaryFolder } from '../../../../test/support/apps.ts'
import { root } from '../../../../test/structure/tree.ts'
import { prismaSchema } from '../../../../test/support/orm/prisma/blog-schema.ts'
import { generateClient, installMsMax } from '../../../../test/support/orm/prisma/generated-clients.ts'

/** The database has none of Prisma's tables, and no handler uses Prisma. Each handler returns what its process has seen so far. */
const appOf = (partitions: number): string => `
  import { cachedDataVersionTag } from 'node:v8'
  import { accept, command, defineApp, query } from 'headrace'
  import { prismaFor } from 'headrace/prisma'
  import { sqlite } from 'headrace/sqlite'
  import { z } from '${join(root, 'node_modules/zod/index.js')}'
  import { PrismaClient } from '../client/client.ts'

  const shop = sqlite('shop')
  const seen = []
  // The tag is a hash of V8's flags, one of which makes V8 compile all of Prisma's WebAssembly at once.
  const usualTag = cachedDataVersionTag()
  const isEager = () => cachedDataVersionTag() !== usualTag
  prismaFor(shop, () => { throw new Error('A client that cannot be created does not stop the node.') })
  prismaFor(shop, (adapter) => {
    const client = new PrismaClient({ adapter, log: ['query', 'error'].map((level) => ({ level, emit: 'event' })) })
    client.$on('query', ({ query }) => /^SELECT/.test(query) && seen.push(isEager() ? 'compiled' : 'compiled in part'))
    client.$on('error', () => seen.push('error'))
    return client.$extends({ query: { $allOperations: ({ query, args }) => (seen.push('extension'), query(args)) } })
  })
  const partitionBy = ${partitions > 1 ? "'id'" : 'undefined'}
  export default defineApp({
    name: 'warm',
    partitions: ${partitions > 1 ? partitions : 'undefined'},
    commands: [command('seen', { input: z.object({ id: z.string() }), key: ({ id }) => id, partitionBy, databases: { shop }, run: () => accept(isEager() ? 'still eager' : seen) })],
    queries: [query('seen', { input: z.object({ id: z.string() }), partitionBy, databases: { shop }, load: () => seen })],
  })`

let generated: string
beforeAll(async () => {
  generated = await generateClient(prismaSchema('sqlite'), { name: 'PrismaLibSql', from: '@prisma/adapter-libsql' })
}, installMsMax)

it.each([1, 2])(
  'with %i partitions, Prisma has compiled a read that neither the database nor an extension saw',
  async (partitions) => {
    const project = mkdtempSync(join(generated, 'app-'))
    onTestFinished(() => rmSync(project, { recursive: true }))
    writeFileSync(join(project, 'app.ts'), appOf(partitions))
    const node = await startNode(join(project, 'app.ts'), temporaryFolder())
    onTestFinished(async () => void (await node.stop()))
    expect((await post(node.url, 'seen', 'first', { id: 'a' })).body).toMatchObject({ result: ['compiled'] })
    expect((await get(`${node.url}/queries/seen?id=a`)).body).toEqual(['compiled'])
  },
  60_000,
)
