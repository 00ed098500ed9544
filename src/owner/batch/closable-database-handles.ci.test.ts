/**
 * Tests that code left running by a rolled-back `run` handler cannot affect the batch, even on a database server where
 * a SELECT can write.
 */
import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { skipSuffix } from '../../../test/crash/disk.ts'
import { afterTest, codeOf, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { newDatabase } from '../../../test/support/shared-servers.ts'
import { postgres } from '../../entries/postgres.ts'
import { accept, command, type Database, defineApp, query, reject } from '../../entries/index.ts'
import { timedOut, withTimeout } from '../../std/async/timeout.ts'
import { serverMissing } from '../../../test/support/dev-servers/servers.ts'
import { createClosableHandles } from './closable-database-handles.ts'

const missing = serverMissing('postgres')
const schema = `create table if not exists gift (n bigint not null);
  create or replace function give() returns bigint language sql as 'insert into gift values (1) returning n';
  create or replace view given as select give()`

describe('the database handle of a command that was rolled back', () => {
  it.skipIf(missing !== null)(`cannot write through a SELECT that would commit with the next command${skipSuffix(missing)}`, async () => {
    const shop = postgres('shop', { url: await newDatabase('postgres'), schema })
    const participant = await shop.connect()
    afterTest(() => participant.close())
    await participant.migrate()
    let undone: Database | undefined
    const step = command('step', {
      input: z.object({}),
      key: () => 'one',
      databases: { shop },
      async run({ databases }) {
        if (undone !== undefined) {
          void undone.sql`select * from given`
          await Promise.allSettled([undone.sql`select * from given`])
          const counted = await undone.sql`select count(*) as n from gift`
          return accept([counted, await undone.selectIn('gift', 'n', [1], { lock: true }), await codeOf(undone.sql`select give()`)])
        }
        undone = databases.shop
        return reject('no')
      },
    })
    const gifts = query('gifts', {
      input: z.object({}),
      databases: { shop },
      load: (_, databases) => databases.shop.sql`select n from gift`,
    })
    const app = await startForTest(defineApp({ name: 'shop', commands: [step], queries: [gifts], dataDir: temporaryFolder() }))
    const [, second] = await Promise.all([app.submit(step, {}), app.submit(step, {})])
    expect(second).toMatchObject({ status: 'committed', result: [[{ n: 0 }], [], 'transaction-closed'] })
    expect(await app.query(gifts, {})).toEqual([])
  })

  it('suspends a loop of reads that would block the rollback, without raising an error that could go unhandled', async () => {
    const handles = createClosableHandles({
      databases: { shop: { sql: async () => [] } as unknown as Database },
      committed: () => undefined,
    })
    handles.close()
    const poll = async (): Promise<void> => {
      for (let reads = 0; reads < 1_000; reads++) await (handles.databases['shop'] as Database).sql`select 1`
    }
    expect(await withTimeout(poll(), 1)).toBe(timedOut)
  })

  it.each([
    'select `give`()',
    'select "give" ()',
    'select shop.count(1)',
    'select give -- \n()',
    'select give #\n()',
    'select next value for numbers',
    'select * into other from gift',
    'select * from gift for update',
  ])('refuses %j', async (text) => {
    const handles = createClosableHandles({ databases: { shop: {} as Database }, committed: () => undefined })
    handles.close()
    expect(await codeOf((handles.databases['shop'] as Database).sql(Object.assign([text], { raw: [text] })))).toBe('transaction-closed')
  })
})
