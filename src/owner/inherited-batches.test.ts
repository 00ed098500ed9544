import { expect, it, onTestFinished } from 'vitest'
import { z } from 'zod'
import { defineApp, query } from '../index.ts'
import { deferred } from '../std/async/deferred.ts'
import { withholdInherited } from './inherited-batches.ts'
import { Queries } from './queries/query-service.ts'

it.each([[['balance']], [null]])('caches no result with the keys %j until an inherited batch is visible', async (stale) => {
  let stored = 'old'
  const balance = query('balance', { input: z.null(), key: () => 'balance', load: () => null })
  const queries = new Queries(defineApp({ name: 'bank', commands: [], queries: [balance] }).definition, { load: async () => stored })
  onTestFinished(() => queries.close())
  const read = () => queries.run({ query: 'balance', input: 'null', tenant: 'default', caller: '' }, undefined)
  const [ended, revealed] = [deferred<boolean>(), deferred<void>()]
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
