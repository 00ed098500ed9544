import { expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { sqlite } from '../entries/sqlite.ts'
import { defineApp, query, table } from '../entries/index.ts'
import { withholdInherited } from './inherited-batches.ts'
import { tableTagOf } from './live/tags.ts'
import { QueryService } from './queries/query-service.ts'

const tables = { accounts: table(sqlite('bank'), 'account') }

it.each([
  [['balance'], { key: (): string => 'balance' }],
  [null, { key: (): string => 'balance' }],
  [[], { live: true, tables }],
])('caches no result until an inherited batch with the keys %j is visible', async (stale, options) => {
  let stored = 'old'
  const balance = query('balance', { input: z.null(), ...options, load: () => null })
  const queries = new QueryService(defineApp({ name: 'bank', commands: [], queries: [balance] }).definition, {
    load: async ({ withReads }) => (withReads ? `[[${tableTagOf(tables.accounts)},[]]]\n${stored}` : stored),
  })
  onTestFinished(() => queries.close())
  const read = () => queries.run({ query: 'balance', input: 'null', tenant: 'default', caller: '' }, undefined)
  const [ended, revealed] = [Promise.withResolvers<boolean>(), Promise.withResolvers<void>()]
  await read()
  await withholdInherited(
    { gid: 'g', databases: ['wallet'], ids: ['one'], stale, ended: ended.promise },
    {
      home: { outcomes: async () => new Map([['one', { id: 'one', position: 1 } as never]]) },
      queries,
      callers: { hide() {}, reveal: () => revealed.resolve() },
      performs: { holdUntilVisible() {} },
    },
  )
  expect(await read()).toBe('old')
  // The earlier owner finishes the batch, and this owner learns of that only later.
  stored = 'new'
  expect(await read()).toBe('new')
  ended.resolve(true)
  await revealed.promise
  expect(await read()).toBe('new')
  stored = 'not invalidated'
  expect(await read()).toBe('new')
})
