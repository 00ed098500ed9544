/** Tests the validation of messages in the command queue while the app stops. */
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import { expect, it } from 'vitest'
import { afterTest, collectEvents, startForTest, temporaryFolder } from '../../../test/support/apps.ts'
import { sqlite, sqliteQueue } from '../../entries/sqlite.ts'
import { accept, command, defineApp } from '../../entries/index.ts'

it('leaves a message in the queue without a warning if its validation fails after the app has stopped', async () => {
  const dataDir = temporaryFolder()
  const file = join(dataDir, 'queue.sqlite')
  const [began, validation] = [Promise.withResolvers<void>(), Promise.withResolvers<never>()]
  const validate = () => {
    began.resolve()
    return validation.promise
  }
  const step = command('step', {
    input: { '~standard': { version: 1, vendor: 'test', validate } },
    key: () => 'a',
    databases: { book: sqlite('book') },
    timeoutMs: 30_000,
    run: async () => accept(null),
  })
  const app = await startForTest(defineApp({ name: 'late', commands: [step], dataDir, queuePartitions: 1, queue: sqliteQueue({ file }) }))
  const other = sqliteQueue({ file })
  afterTest(() => other.close())
  const topic = await other.open('late.commands')
  const message = { partition: 0, key: 'a', id: 's', headers: { type: 'step' }, body: '{}' }
  await topic.append([{ ...message, publishedAt: Date.now(), availableAt: null }])
  await began.promise
  await app.stop()

  const notices = collectEvents('headrace:notice')
  validation.reject(new Error('The pool is closed.'))
  await setImmediate()
  expect(notices).toEqual([])
  expect(await topic.counts('apply')).toContainEqual(expect.objectContaining({ partition: 0, depth: 1 }))
})
