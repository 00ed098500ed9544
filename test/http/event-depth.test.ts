import { join } from 'node:path'
import { expect, test } from 'vitest'
import { z } from 'zod'
import { serve } from '../../src/edge/index.ts'
import { accept, command, defineApp } from '../../src/entries/index.ts'
import { sqliteQueue } from '../../src/components/queue/sqlite/engine.ts'
import { afterTest, temporaryFolder } from '../support/apps.ts'
import { call } from './fixture.ts'

test('/metrics reports for each consumer group how many events wait in a topic that has no consumers', async () => {
  const place = command('order.place', {
    input: z.object({}),
    key: () => 'order',
    run: () => accept(null, { emit: [{ topic: 'placed', message: {} }] }),
  })
  const queue = sqliteQueue({ file: join(temporaryFolder(), 'events.sqlite') })
  const events = { queue, topics: { placed: { partitions: 1, groups: ['mail', 'stats'] } } }
  const app = defineApp({ name: 'emitting', dataDir: temporaryFolder(), commands: [place], events })
  const server = await serve(app, { port: 0, logLevel: 'silent' })
  afterTest(() => server.close())
  for (let order = 0; order < 3; order++) await app.submit(place, {})

  const depths = async () => (await call(`${server.url}/metrics`)).text.match(/^headrace_queue_depth_messages.* [1-9]\d*$/gm)?.sort()
  await expect
    .poll(depths)
    .toEqual(
      ['mail', 'stats'].map((group) => `headrace_queue_depth_messages{engine="sqlite",topic="placed",group="${group}",partition="0"} 3`),
    )
})
