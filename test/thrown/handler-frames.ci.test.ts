import { expect, test } from 'vitest'
import { z } from 'zod'
import { accept, command, defineApp } from '../../src/entries/index.ts'
import { postgres } from '../../src/entries/postgres.ts'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { startForTest, temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'

// An error keeps ten frames, and a call on PostgreSQL passes through the most wrappers.
test.skipIf(serverMissing('postgres') !== null)(
  "a dead letter has the handler's line after a wrong call of a database method",
  async () => {
    const shop = postgres('shop', { url: await newDatabase('postgres') })
    const participant = await shop.connect()
    await participant.migrate().finally(() => participant.close())
    const read = command('read', {
      input: z.string(),
      key: (key) => key,
      retries: 0,
      databases: { shop },
      async run({ databases }) {
        await databases.shop.selectIn('item', 'id', 1 as never)
        return accept()
      },
    })
    const app = await startForTest(defineApp({ name: 'shop', commands: [read], dataDir: temporaryFolder() }))

    await app.submit(read, 'a')

    expect(await app.deadLetters.list()).toMatchObject([{ stack: expect.stringContaining('handler-frames.ci.test.ts') }])
  },
)
